//! Stores the caller of an audited change in the log entry that makes the change. The audit log therefore
//! contains a change if and only if it took effect.
//!
//! The caller is called the *actor*. A change is either a limiter command or a membership change. Raft
//! defines the log entry of a membership change, but leaves a field of bytes to the application: the
//! *context*. Tollgate writes two CBOR values into it: the `Change`, and then the pair of time and actor.

use tollgate_history::audit::{Actor, Identity};
use tollgate_limiter::{TokenId, WallTime};

use super::Leader;
use crate::{
    call::Call,
    entry::{Change, encode},
    replica::node::ReplicaState,
};

/// Who has asked for the pending membership change, and when. Only one such change runs at a time.
#[derive(Default)]
pub struct Attribution {
    actor: Option<Actor>,
    /// The cluster's current wall time. It is recorded with membership changes, because their log entries
    /// have no timestamp of their own.
    pub now: WallTime,
}

/// Returns who has made a call, if the audit log records it. During an upgrade, a node may forward a call
/// without naming its `actor`. The call's token is then recorded instead.
pub fn audited_actor<C>(
    node: &ReplicaState<C>,
    call: &Call,
    actor: Option<Box<Actor>>,
    token: Option<TokenId>,
) -> Option<Box<Actor>> {
    if !call.is_audited() {
        return None;
    }
    // A new node asks to join. No operator is involved, so the cluster itself is the actor.
    if let Call::Admit(_) = call {
        return Some(Box::new(Identity::Cluster.into()));
    }
    let token = token.and_then(|id| node.machine.limiter().view().tokens().get(id));
    let token_identity = token.map_or(Identity::Anonymous, |token| Identity::Token(token.name.clone()));
    Some(actor.unwrap_or_else(|| Box::new(token_identity.into())))
}

impl<C> Leader<C> {
    /// Remembers the actor of a membership change that is about to be requested. A change that cannot start
    /// now must not overwrite the actor of one that is in progress.
    pub(super) fn attribute_change(
        &mut self,
        node: &ReplicaState<C>,
        actor: Option<Box<Actor>>,
    ) -> &mut Self {
        if self.can_change_members(node) {
            self.membership.attribution.actor = actor.map(|actor| *actor);
        }
        self
    }

    /// Encodes the context of a Raft configuration change: the membership change, followed by its time and
    /// caller. `has_caller` is false for a change that the leader starts by itself, such as the promotion of
    /// a learner.
    pub(super) fn change_context(&self, change: &Change, has_caller: bool) -> Vec<u8> {
        let Attribution { actor, now } = &self.membership.attribution;
        let actor = if has_caller {
            actor.clone().unwrap_or(Identity::Anonymous.into())
        } else {
            Identity::Cluster.into()
        };
        let mut context = encode(change);
        context.extend(encode(&(now, actor)));
        context
    }
}
