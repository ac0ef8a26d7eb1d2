//! The callers of recently released permits: what a vendor answered may be reported after the release, by the permit's id alone.
//! Only resources with keys need it, since a report must say which key it is about.

use minicbor::{Decode, Encode};

use super::{CowMap, Permit, StaticDefault};
use crate::model::{Label, PermitId, TokenId};

/// The most that a resource remembers; the oldest is forgotten first. The public API states it.
const CALLS_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct ReleasedCalls(#[n(0)] CowMap<PermitId, ReleasedCall>);

/// What is remembered of the call.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ReleasedCall {
    #[n(0)]
    pub key: Label,
    #[n(1)]
    pub operation: Label,
    #[n(2)]
    pub consumer: Label,
    #[n(3)]
    pub subject: Label,
    #[n(4)]
    pub team: Option<TokenId>,
}

impl StaticDefault for ReleasedCalls {
    fn static_default() -> &'static ReleasedCalls {
        static DEFAULT: std::sync::LazyLock<ReleasedCalls> = std::sync::LazyLock::new(ReleasedCalls::default);
        &DEFAULT
    }
}

impl ReleasedCalls {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    pub(crate) fn get(&self, id: PermitId) -> Option<&ReleasedCall> {
        self.0.get(&id)
    }

    pub(crate) fn remember(&mut self, id: PermitId, permit: &Permit, team: Option<TokenId>) {
        let Permit { key, operation, consumer, subject, .. } = permit;
        let (key, operation) = (key.clone(), operation.clone());
        let (consumer, subject) = (consumer.clone(), subject.clone());
        self.0.insert(id, ReleasedCall { key, operation, consumer, subject, team });
        if self.0.len() > CALLS_MAX
            && let Some((&oldest, _)) = self.0.first()
        {
            self.0.remove(&oldest);
        }
    }
}
