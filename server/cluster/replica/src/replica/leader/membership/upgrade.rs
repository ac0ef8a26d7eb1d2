//! The leader's part of a rolling upgrade: it records the log versions that the members announce, and
//! switches to the highest common version.

use crate::{
    entry::Registration,
    replica::{leader::Leader, node::ReplicaState},
};

impl<C> Leader<C> {
    /// Advances a rolling upgrade. Once all members support a higher log version, requests a log entry, which
    /// switches to that version. Also records each member's announced version in the replicated state.
    pub fn advance_upgrade(&mut self, node: &ReplicaState<C>) {
        // Wait until no proposal is pending, because a pending log entry may already record the new versions.
        if self.is_idle() && self.membership.registrations.is_empty() {
            self.needs_entry |= node.common_log_version() > node.machine.log_version();
            let new_announcements = unrecorded_announcements(node);
            // No caller waits for a reply to these registrations.
            self.membership
                .registrations
                .extend(new_announcements.into_iter().map(|registration| (registration, None)));
        }
    }
}

/// Returns a registration for each member whose announced log version differs from the version in the
/// replicated state.
fn unrecorded_announcements<C>(node: &ReplicaState<C>) -> Vec<Registration> {
    let mut registrations = Vec::new();
    for member in node.machine.members().by_id.values() {
        if let Some(announced) = node.announced_log_version(member.id)
            && member.log_version != Some(announced)
            && let Some(incarnation) = member.incarnation
        {
            registrations.push(Registration { id: member.id, incarnation, log_version: Some(announced) });
        }
    }
    registrations
}
