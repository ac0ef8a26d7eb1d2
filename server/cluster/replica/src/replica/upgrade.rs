//! Chooses the log version during a rolling upgrade: the highest version that all members support.
//!
//! Each node regularly announces its highest log version to its peers. The replicated state stores each member's last
//! announcement, for when that member is down. A member that has never announced a version counts as Tollgate 0.1.0. The leader
//! writes entries with the highest common version. After the first such entry, nodes that support only lower versions cannot take
//! part, and a downgrade is not possible.
//!
//! The log version determines how entries are encoded and applied. An announcement enters the log as a `Registration`, which
//! also holds the member's *incarnation*: the random number that identifies its data directory.

use raft::eraftpb::{Entry, EntryType};
use tollgate_limiter::LogVersion;

use super::{
    super::{
        call::{Call, ReplicaError},
        entry::{Registration, check_log_version, decode_log_version},
        fatal::Fatal,
        log::Log,
        machine::Machine,
        members::NodeId,
    },
    Replica,
};

/// Checks that this node supports the log version of its own snapshot and log. Versions never decrease, so the last entry is
/// enough.
pub(super) fn check_stored_log_version(
    machine: &Machine,
    log: &Log,
    supported: LogVersion,
) -> Result<(), Fatal> {
    check_log_version(machine.log_version(), supported)
        .map_err(|reason| Fatal::UnknownEntry { index: machine.index(), reason })?;
    let has_log_version =
        |entry: &&Entry| entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty();
    let Some(last) = log.newest_first().find(has_log_version) else { return Ok(()) };
    decode_log_version(&last.data)
        .and_then(|log_version| check_log_version(log_version, supported))
        .map_err(|reason| Fatal::UnknownEntry { index: last.index, reason })
}

impl<C> Replica<C> {
    /// Returns the highest log version that a member has announced.
    pub(super) fn announced_log_version(&self, id: NodeId) -> Option<LogVersion> {
        if id == self.config.id {
            return Some(self.config.log_version);
        }
        let announced = self.peers.get(&id).and_then(|peer| peer.announced_log_version());
        announced.or_else(|| self.machine.members().by_id.get(&id)?.log_version)
    }

    /// Returns the highest log version that all members support. It is never lower than the version in effect.
    pub(super) fn common_log_version(&self) -> LogVersion {
        let members = self.machine.members().by_id.keys();
        let lowest = members.map(|id| self.supported_log_version(*id)).min();
        lowest.unwrap_or(LogVersion::FIRST).max(self.machine.log_version())
    }

    /// Returns the highest log version that a member is sure to support. Tollgate 0.1.0 announces no version.
    fn supported_log_version(&self, id: NodeId) -> LogVersion {
        self.announced_log_version(id).unwrap_or(LogVersion::FIRST)
    }

    /// Rejects a call that needs a higher log version than the version in effect.
    pub(super) fn check_log_version_allows(&self, call: &Call) -> Result<(), ReplicaError> {
        let needed = call.required_log_version();
        if needed <= self.machine.log_version() {
            return Ok(());
        }
        let members = self.machine.members().by_id.keys().copied();
        let behind = members.filter(|id| self.supported_log_version(*id) < needed).collect();
        Err(ReplicaError::NotAllUpgraded { needed, behind })
    }

    /// Advances a rolling upgrade, on the leader. Once all members support a higher log version, requests a log entry, which
    /// switches to that version. Also records each member's announced version in the replicated state.
    pub(super) fn advance_upgrade(&mut self) {
        let can_upgrade = self.common_log_version() > self.machine.log_version();
        let new_announcements = self.unrecorded_announcements();

        let Some(leadership) = &mut self.leadership else { return };
        // Wait until no proposal is pending, because a pending log entry may already record the new versions.
        if leadership.is_idle() && leadership.registrations.is_empty() {
            leadership.needs_entry |= can_upgrade;
            // No caller waits for a reply to these registrations.
            leadership
                .registrations
                .extend(new_announcements.into_iter().map(|registration| (registration, None)));
        }
    }

    /// Returns a registration for each member whose announced log version differs from the version in the replicated state.
    fn unrecorded_announcements(&self) -> Vec<Registration> {
        if self.machine.log_version() < LogVersion::MEMBER_VERSIONS_ARE_RECORDED {
            return Vec::new();
        }
        let mut registrations = Vec::new();
        for member in self.machine.members().by_id.values() {
            if let Some(announced) = self.announced_log_version(member.id)
                && member.log_version != Some(announced)
                && let Some(incarnation) = member.incarnation
            {
                registrations.push(Registration { id: member.id, incarnation, log_version: Some(announced) });
            }
        }
        registrations
    }
}
