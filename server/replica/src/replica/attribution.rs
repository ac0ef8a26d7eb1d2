//! Takes the name of who orders a change into the log entry that makes it. So the audit log has the change if and only if it took effect.

use std::collections::BTreeMap;

use minicbor::Decoder;
use tollgate_history::audit::{Actor, Identity};
use tollgate_limiter::{LogVersion, TokenId, WallTime};

use super::{
    super::{
        call::{Call, CallNumber},
        entry::{Change, encode},
    },
    Replica,
};

/// Who ordered what this leader has not proposed yet.
#[derive(Default)]
pub(super) struct Attribution {
    pub by_call: BTreeMap<CallNumber, Actor>,
    /// Of the change of members that is under way. There is one at a time.
    of_change: Option<Actor>,
    /// The cluster's wall clock: changes of members have no stamp.
    pub now: WallTime,
}

/// Takes who makes a call off it.
pub(super) fn split(call: Call) -> (Call, Option<Box<Actor>>) {
    match call {
        Call::OfActor { actor, call } => (*call, Some(actor)),
        call => (call, None),
    }
}

/// When and by whom a change of members was ordered, if its context says so.
pub(super) fn of_context(context: &[u8]) -> Option<(WallTime, Actor)> {
    let mut decoder = Decoder::new(context);
    decoder.skip().and_then(|()| decoder.decode()).ok()
}

impl<C> Replica<C> {
    /// Remembers who makes a call that is about to be carried out. A node that has not applied the newest log version yet names nobody:
    /// then the token does.
    pub(super) fn attribute(
        &mut self,
        call: &Call,
        number: CallNumber,
        (actor, token): (Option<Box<Actor>>, Option<TokenId>),
    ) {
        if !call.is_audited() || self.machine.rules() < LogVersion::AUDIT || self.disk_is_low {
            return;
        }
        let token = token.and_then(|id| self.machine.limiter().tokens().get(id));
        let identity = token.map_or(Identity::Anonymous, |token| Identity::Token(token.name.clone()));
        let actor = actor.map_or(identity.into(), |actor| *actor);
        let can_change = self.can_change();
        let Some(leadership) = &mut self.leadership else { return };
        match call {
            Call::Command { .. } => _ = leadership.attribution.by_call.insert(number, actor),
            Call::Admit(_) if can_change => leadership.attribution.of_change = Some(Identity::Cluster.into()),
            _ if can_change => leadership.attribution.of_change = Some(actor),
            _ => {}
        }
    }

    /// What travels with a change of members: the change, and after it when and by whom it was ordered.
    pub(super) fn change_context(&self, change: &Change, has_caller: bool) -> Vec<u8> {
        let mut context = encode(change);
        if let Some(leadership) = &self.leadership
            && self.machine.rules() >= LogVersion::AUDIT
        {
            let Attribution { of_change, now, .. } = &leadership.attribution;
            let actor = match has_caller {
                true => of_change.clone().unwrap_or(Identity::Anonymous.into()),
                false => Identity::Cluster.into(),
            };
            context.extend(encode(&(now, actor)));
        }
        context
    }
}
