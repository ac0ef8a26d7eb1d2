//! Logs the changes that operators look for: a new leader or term, membership changes, stalled nodes, slow
//! disks, and the completion of an upgrade.

use std::fmt::{self, Display, Formatter};

use tollgate_limiter::LogVersion;
use tracing::{info, warn};

use super::super::{handle::Status, members::NodeId};

/// One change between two [`Status`]es that is logged.
#[derive(Debug, PartialEq, Eq)]
enum StatusChange {
    Leads { is_this_node: bool, leader: NodeId, term: u64 },
    NobodyLeads { term: u64 },
    DisksPreventElection(Vec<NodeId>),
    Stalled { is_this_node: bool, id: NodeId },
    NoLongerStalled(NodeId),
    DiskLags(NodeId),
    Members(Vec<NodeId>),
    LogVersion(LogVersion),
}

/// Logs what changed between two statuses.
pub(super) fn log_status_changes(before: &Status, after: &Status) {
    for change in changes(before, after) {
        match change {
            StatusChange::NobodyLeads { .. }
            | StatusChange::DisksPreventElection(_)
            | StatusChange::DiskLags(_)
            | StatusChange::Stalled { .. } => warn!("{change}"),
            StatusChange::Leads { .. }
            | StatusChange::NoLongerStalled(_)
            | StatusChange::Members(_)
            | StatusChange::LogVersion(_) => {
                info!("{change}")
            }
        }
    }
}

fn changes(before: &Status, after: &Status) -> Vec<StatusChange> {
    let mut found = Vec::new();
    if !before.members.by_id.keys().eq(after.members.by_id.keys()) {
        found.push(StatusChange::Members(after.members.by_id.keys().copied().collect()));
    }
    if before.log_version != after.log_version {
        found.push(StatusChange::LogVersion(after.log_version));
    }
    // Compare the term too, so that the re-election of the same node is logged.
    let leadership = |status: &Status| status.leader.map(|leader| (leader, status.term));
    match (leadership(before), leadership(after)) {
        (Some(_), None) if !after.is_shutting_down => {
            found.push(StatusChange::NobodyLeads { term: after.term })
        }
        (previous, Some((leader, term))) if previous != Some((leader, term)) => {
            found.push(StatusChange::Leads { is_this_node: leader == after.id, leader, term });
        }
        _ => {}
    }
    if before.slow_disks.is_empty() && !after.slow_disks.is_empty() {
        found.push(StatusChange::DisksPreventElection(after.slow_disks.clone()));
    }
    for &id in after.members.by_id.keys() {
        if after.lagging_disks.contains(&id) && !before.lagging_disks.contains(&id) {
            found.push(StatusChange::DiskLags(id));
        }
        match (before.stalled.contains(&id), after.stalled.contains(&id)) {
            (false, true) => found.push(StatusChange::Stalled { is_this_node: id == after.id, id }),
            (true, false) => found.push(StatusChange::NoLongerStalled(id)),
            _ => {}
        }
    }
    found
}

impl Display for StatusChange {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            StatusChange::Leads { is_this_node: true, leader, term } => {
                write!(f, "this node ({leader}) leads since term {term}")
            }
            StatusChange::Leads { is_this_node: false, leader, term } => {
                write!(f, "node {leader} leads since term {term}")
            }
            StatusChange::NobodyLeads { term } => {
                write!(f, "no leader is known in term {term}: nothing is granted until one is elected")
            }
            StatusChange::DisksPreventElection(ids) => write!(
                f,
                "there is no leader, because the disks of the nodes {ids:?} are too slow: enough nodes are reachable, \
                 but they cannot write their logs within the election timeout"
            ),
            StatusChange::Stalled { is_this_node: true, id } => {
                write!(
                    f,
                    "this node ({id}) has stalled: it applies no new log entries, and is not ready; check its disk"
                )
            }
            StatusChange::Stalled { is_this_node: false, id } => {
                write!(f, "node {id} has stalled: it applies no new log entries; check its disk")
            }
            StatusChange::DiskLags(id) => {
                write!(
                    f,
                    "the disk of node {id} is very slow: each fsync takes longer than the election timeout"
                )
            }
            StatusChange::NoLongerStalled(id) => write!(f, "node {id} is no longer stalled"),
            StatusChange::LogVersion(log_version) => {
                write!(f, "all members know rules {log_version}, and the log follows them")
            }
            StatusChange::Members(ids) => write!(f, "the members are the nodes {ids:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::members::{Member, Members};

    fn status(leader: Option<NodeId>, term: u64, members: &[NodeId]) -> Status {
        let member = |id| Member {
            id,
            peer_address: String::new(),
            client_address: String::new(),
            http_address: String::new(),
            incarnation: None,
            log_version: None,
        };
        let by_id = members.iter().map(|id| (*id, member(*id))).collect();
        Status {
            id: 1,
            leader,
            term,
            members: Arc::new(Members { by_id, ..Members::default() }),
            ..Status::default()
        }
    }

    #[test]
    fn changes_of_leader_and_members_are_logged() {
        let logged = |before: &Status, after: &Status| {
            changes(before, after).iter().map(StatusChange::to_string).collect::<Vec<_>>()
        };
        let initial = Status::default();
        let alone = status(None, 1, &[1]);
        let follows = status(Some(2), 2, &[1]);
        assert_eq!(logged(&initial, &alone), ["the members are the nodes [1]"]);
        assert_eq!(logged(&alone, &follows), ["node 2 leads since term 2"]);
        let lost = status(None, 2, &[1]);
        assert_eq!(
            logged(&follows, &lost),
            ["no leader is known in term 2: nothing is granted until one is elected"]
        );
        assert_eq!(logged(&follows, &Status { is_shutting_down: true, ..lost.clone() }), [""; 0]);
        let leads = status(Some(1), 3, &[1, 4]);
        assert_eq!(
            logged(&lost, &leads),
            ["the members are the nodes [1, 4]", "this node (1) leads since term 3"]
        );
        let upgraded = Status { log_version: LogVersion(2), ..leads.clone() };
        assert_eq!(logged(&leads, &upgraded), ["all members know rules 2, and the log follows them"]);
        // Re-elected between two statuses.
        assert_eq!(logged(&leads, &status(Some(1), 4, &[1, 4])), ["this node (1) leads since term 4"]);
    }

    #[test]
    fn a_stall_and_slow_disks_are_logged_once() {
        let healthy = status(Some(2), 2, &[1, 2, 3]);
        let stalled = Status { stalled: vec![3], ..healthy.clone() };
        assert_eq!(changes(&healthy, &stalled), [StatusChange::Stalled { is_this_node: false, id: 3 }]);
        assert_eq!(changes(&stalled, &stalled), []);
        assert_eq!(changes(&stalled, &healthy), [StatusChange::NoLongerStalled(3)]);

        let leaderless = status(None, 2, &[1, 2, 3]);
        let slow = Status { slow_disks: vec![1, 2], ..leaderless.clone() };
        assert_eq!(changes(&leaderless, &slow), [StatusChange::DisksPreventElection(vec![1, 2])]);
        assert_eq!(changes(&slow, &Status { slow_disks: vec![1, 2, 3], ..leaderless }), []);
    }

    #[test]
    fn applied_entries_and_failed_elections_are_not_logged() {
        let before = status(None, 1, &[1]);
        let after = Status { applied_index: 9, commit_index: 9, ..status(None, 7, &[1]) };
        assert_eq!(changes(&before, &after), []);
    }
}
