//! Which rules the log follows while members are of different versions: the highest that all of them know.
//!
//! Each node tells its peers regularly which rules it knows, and the replicated state keeps the last word of each, for times when
//! a member is away. A member that has never reported its rules counts as a node of version 0.1.0. The leader writes entries by
//! the rules that all know; from the first of them on, no node that knows less can take part, and going back to its version is
//! not possible.

use raft::eraftpb::{Entry, EntryType};
use tollgate_limiter::LogVersion;

use super::{
    super::{
        call::{Call, ReplicaError},
        entry::{Registration, check_rules, rules_of},
        fatal::Fatal,
        log::Log,
        machine::Machine,
        members::NodeId,
    },
    Replica,
};

/// Whether this node knows the rules that its own snapshot and log follow. They never fall, so the last entry tells.
pub(super) fn check_rules_are_known(machine: &Machine, log: &Log, known: LogVersion) -> Result<(), Fatal> {
    check_rules(machine.rules(), known)
        .map_err(|reason| Fatal::UnknownEntry { index: machine.index(), reason })?;
    let is_command =
        |entry: &&Entry| entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty();
    let Some(last) = log.newest_first().find(is_command) else { return Ok(()) };
    rules_of(&last.data)
        .and_then(|rules| check_rules(rules, known))
        .map_err(|reason| Fatal::UnknownEntry { index: last.index, reason })
}

impl<C> Replica<C> {
    /// The highest rules that a member knows, by its own word.
    pub(super) fn known_rules(&self, id: NodeId) -> Option<LogVersion> {
        if id == self.config.id {
            return Some(self.config.rules);
        }
        let said = self.peers.get(&id).and_then(|peer| peer.rules);
        said.or_else(|| self.machine.members().by_id.get(&id)?.rules)
    }

    /// The highest rules that all members know; never lower than those in force.
    pub(super) fn common_rules(&self) -> LogVersion {
        let members = self.machine.members().by_id.keys();
        let known = members.map(|id| self.known_rules(*id).unwrap_or_default());
        known.min().unwrap_or_default().max(self.machine.rules())
    }

    /// Refuses what some member would not understand.
    pub(super) fn check_is_understood(&self, call: &Call) -> Result<(), ReplicaError> {
        let needed = call.needed_rules();
        if needed <= self.machine.rules() {
            return Ok(());
        }
        let members = self.machine.members().by_id.keys().copied();
        let is_behind = |id: &NodeId| self.known_rules(*id).unwrap_or_default() < needed;
        Err(ReplicaError::NotAllUpgraded { needed, behind: members.filter(is_behind).collect() })
    }

    /// On the leader: requests an entry once all members know higher rules, and has the state keep what each member knows.
    pub(super) fn follow_new_rules(&mut self) {
        let rules = self.machine.rules();
        let are_common = self.common_rules() > rules;
        let known = self.machine.members().by_id.values().filter_map(|member| {
            let said = self.known_rules(member.id).filter(|said| Some(*said) != member.rules)?;
            Some(Registration { id: member.id, incarnation: member.incarnation?, rules: Some(said) })
        });
        let known: Vec<_> = match rules >= LogVersion::OF_MEMBERS_ARE_RECORDED {
            true => known.collect(),
            false => Vec::new(),
        };
        let Some(leadership) = &mut self.leadership else { return };
        // One entry is enough: it may be on its way.
        if leadership.is_idle() && leadership.registrations.is_empty() {
            leadership.needs_entry |= are_common;
            leadership.registrations.extend(known.into_iter().map(|registration| (registration, None)));
        }
    }
}
