//! Remembers the key, operation, consumer and subject of recently released permits, because a client may
//! report the vendor's response after the release, with only the permit id. Only resources with keys need
//! this, to find the key that the report is about.

use minicbor::{Decode, Encode};

use crate::{
    collections::{CowMap, StaticDefault},
    model::{Label, PermitId, TokenId},
    permits::Permit,
};

/// The maximum number of released permits that a resource remembers. The oldest is evicted first. Documented
/// in the public API.
const CALLS_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct ReleasedCalls(#[n(0)] CowMap<PermitId, ReleasedCall>);

/// The key, operation, consumer, subject and team of a released permit.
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
        let call = ReleasedCall {
            key: permit.key.clone(),
            operation: permit.operation.clone(),
            consumer: permit.consumer.clone(),
            subject: permit.subject.clone(),
            team,
        };
        self.0.insert(id, call);
        if self.0.len() > CALLS_MAX
            && let Some((&oldest, _)) = self.0.first()
        {
            self.0.remove(&oldest);
        }
    }
}
