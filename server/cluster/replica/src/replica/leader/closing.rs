//! Closes and opens the cluster. In a *closed* cluster, every node requires tokens, whatever its own
//! settings.
//!
//! Each beat says whether its sender's settings require tokens. The leader closes the cluster once those of
//! all members do, so a cluster that is being secured node by node stays open until the last restart. Only an
//! administrator opens it again.

use tollgate_limiter::Command;

use super::Leader;
use crate::{
    call::ReplicaError,
    members::NodeId,
    replica::node::{ReplicaState, view::Role},
};

impl<C> Leader<C> {
    /// Queues the command that closes the cluster, if the settings of all members require tokens.
    pub(super) fn close_if_all_require_tokens(&mut self, node: &ReplicaState<C>) {
        if node.machine.limiter().view().tokens().are_required() {
            self.is_closing = false;
            return;
        }
        let can_record = self.role(node) == Role::Serving;
        let mut members = node.machine.members().by_id.keys();
        if can_record && !self.is_closing && members.all(|id| node.settings_require_tokens(*id) == Some(true))
        {
            self.is_closing = true;
            self.scheduler.submit_own(Command::CloseCluster);
        }
    }
}

/// Fails unless every member has reported that its settings require no tokens.
pub(super) fn check_may_open<C>(node: &ReplicaState<C>) -> Result<(), ReplicaError> {
    let members_with = |setting: Option<bool>| -> Vec<NodeId> {
        let members = node.machine.members().by_id.keys().copied();
        members.filter(|id| node.settings_require_tokens(*id) == setting).collect()
    };
    let requiring = members_with(Some(true));
    let silent = members_with(None);
    if requiring.is_empty() && silent.is_empty() {
        Ok(())
    } else {
        Err(ReplicaError::NodeRequiresTokens { requiring, silent })
    }
}
