//! The errors with which a replica rejects or fails a call.

use minicbor::{Decode, Encode};
use tollgate_limiter::{LogVersion, Nanos};
use tollgate_scheduler::{FullQueue, QueueFull};

use super::Permission;
use crate::members::NodeId;

/// The retry delay suggested to a caller that found the waiting queue full.
const QUEUE_FULL_RETRY_AFTER: Nanos = Nanos::from_secs(1);

/// The reason why a membership change or a leadership transfer was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum MemberRefusal {
    /// A member already has the id or one of the addresses.
    #[error("member {0} has that id or address already")]
    #[n(0)]
    Exists(#[n(0)] NodeId),
    /// The id belonged to a member that was removed.
    #[error("node id {0} was removed before, and a removed id is never used again: choose a new one")]
    #[n(1)]
    IdWasRemoved(#[n(0)] NodeId),
    /// No such member.
    #[error("there is no member {0}")]
    #[n(2)]
    NotFound(#[n(0)] NodeId),
    /// Another membership change is in progress. Only one runs at a time.
    #[error("another change of the membership is in progress; try again when it is done")]
    #[n(3)]
    ChangeInProgress,
    /// The cluster would have no voter.
    #[error("member {0} is the last voter; a cluster needs at least one voter")]
    #[n(4)]
    LastVoter(#[n(0)] NodeId),
    /// The member cannot become leader, because it is not a voter.
    #[error("member {0} is not a voter")]
    #[n(5)]
    NotAVoter(#[n(0)] NodeId),
    /// The target node has not become leader. Without an obstacle, the transfer was tried and has timed out.
    #[error("member {} {}; the old leader remains the leader", .0, transfer_failure(*.1))]
    #[n(6)]
    TransferFailed(#[n(0)] NodeId, #[n(1)] Option<TransferObstacle>),
    /// The cluster has recorded a different data directory for this member, which means that the member has
    /// lost its disk.
    #[error(
        "member {0} is known by another data directory: it lost its disk; remove it and add it under a new id"
    )]
    #[n(7)]
    WipedData(#[n(0)] NodeId),
    /// After the removal, the reachable voters would no longer form a quorum.
    #[error(
        "without member {without} the reachable voters would have no quorum, and no permits could be granted: {} not answer; \
         restore or remove the unreachable members first", members_with_verb(.missing)
    )]
    #[n(8)]
    QuorumLost {
        /// The member that was to be removed.
        #[n(0)]
        without: NodeId,
        /// The remaining voters that are unreachable.
        #[n(1)]
        missing: Vec<NodeId>,
    },
}

/// Why a voter could not take over within the time of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum TransferObstacle {
    /// The leader has not heard from it within an election timeout.
    #[n(0)]
    Unreachable,
    /// It has stopped applying the log.
    #[n(1)]
    Stalled,
    /// Its fsync takes longer than the election timeout.
    #[n(2)]
    SlowDisk,
    /// It needs a snapshot, or gets committed entries more than an election timeout late.
    #[n(3)]
    FarBehind,
}

fn transfer_failure(obstacle: Option<TransferObstacle>) -> &'static str {
    match obstacle {
        None => "did not take over within an election timeout",
        Some(TransferObstacle::Unreachable) => "cannot take over, because it is unreachable",
        Some(TransferObstacle::Stalled) => "cannot take over, because it has stalled",
        Some(TransferObstacle::SlowDisk) => {
            "cannot take over, because its disk needs more than an election timeout for an fsync"
        }
        Some(TransferObstacle::FarBehind) => {
            "cannot take over, because it needs more than an election timeout to catch up with the log"
        }
    }
}

/// Returns "member 1 does" or "member 1 and member 2 do".
fn members_with_verb(members: &[NodeId]) -> String {
    let names: Vec<_> = members.iter().map(|id| format!("member {id}")).collect();
    format!("{} {}", names.join(" and "), if names.len() == 1 { "does" } else { "do" })
}

/// Advice for the caller, appended to errors after which the outcome of a call is unknown.
const RETRY_ADVICE: &str = "acquire again with the same request_id; renew or release again, where PERMIT_ENDED may mean that it \
    was done; before you repeat any other change, read the current state";

/// The reason why a call failed. The variants are distinguished by what the caller can do next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum ReplicaError {
    /// This node is not the leader. The call had no effect, and should be sent to the leader.
    #[error("this node does not lead")]
    #[n(0)]
    NotLeader {
        /// The current leader, if known.
        #[n(0)]
        leader: Option<NodeId>,
    },
    /// No leader is known. The call had no effect.
    #[error("no leader is known: the cluster has no quorum, or is electing")]
    #[n(1)]
    NoLeader,
    /// Too many calls are in flight. The call had no effect.
    #[error("too many calls are under way; try again in {retry_after}")]
    #[n(2)]
    Overloaded {
        /// How long to wait before retrying.
        #[n(0)]
        retry_after: Nanos,
    },
    /// The call may have taken effect, or may still take effect.
    #[error("the outcome is not known: it may have taken effect; {RETRY_ADVICE}")]
    #[n(3)]
    OutcomeUnknown,
    /// The node is shutting down. The call had no effect.
    #[error("this node is shutting down; ask another one")]
    #[n(4)]
    ShuttingDown,
    /// The leader has too little free disk space to write. The call had no effect.
    #[error(
        "the leader has less room on its disk than its reserve (storage.disk_reserve): nothing is granted, renewed or \
         released until it has more, or a node with room leads"
    )]
    #[n(5)]
    StorageFull,
    /// Some members run a version that does not support the call. The call had no effect.
    #[error("{}", advise_upgrade(*needed, behind))]
    #[n(8)]
    NotAllUpgraded {
        /// The log version that the call requires.
        #[n(0)]
        needed: LogVersion,
        /// The members that do not support the required log version, or have not announced their support
        /// since they were upgraded.
        #[n(1)]
        behind: Vec<NodeId>,
    },
    /// The deadline passed before the outcome of the call was known.
    #[error("the deadline passed before the answer: it may have taken effect; {RETRY_ADVICE}")]
    #[n(6)]
    DeadlineExceeded,
    /// The deadline of a read-only query passed. Only the node that the client called returns this error.
    #[error("the deadline passed before the answer; nothing was changed")]
    #[n(11)]
    NoAnswer,
    /// The request may be a late copy of an attempt that its client has abandoned, so its permit is being
    /// given back. Only the client may retry, because that proves that it still listens.
    #[error(
        "this may be a late copy of a request that was already granted; acquire again with the same request_id"
    )]
    #[n(12)]
    LateAttempt,
    /// The node has stopped applying the log, so it cannot answer from its own state. The call had no effect.
    /// Only the node that the client called returns this error.
    #[error("this node has stalled behind the leader, and may not know the latest tokens; ask another node")]
    #[n(14)]
    Stalled,
    /// The token was revoked or has expired. The call had no effect.
    #[error("the token is not valid: it was never created, was revoked, or has ended")]
    #[n(9)]
    TokenEnded,
    /// The token does not allow the call. The call had no effect.
    #[error("the token does not allow {permission} on {on}")]
    #[n(10)]
    NotPermitted {
        /// The missing permission.
        #[n(0)]
        permission: Permission,
        /// A description of the object on which the permission is missing.
        #[n(1)]
        on: String,
    },
    /// The cluster cannot be opened, because of its members' settings. The call had no effect.
    #[error("{}", advise_opening(requiring, silent))]
    #[n(13)]
    NodeRequiresTokens {
        /// The members whose own settings require tokens.
        #[n(0)]
        requiring: Vec<NodeId>,
        /// The members that have not reported their settings.
        #[n(1)]
        silent: Vec<NodeId>,
    },
    /// The waiting queue is full. The call had no effect.
    #[error(
        "the maximum number of requests ({max}) is already waiting for {queue}; try again in {retry_after}"
    )]
    #[n(7)]
    QueueFull {
        /// The queue whose bound was reached.
        #[n(0)]
        queue: FullQueue,
        /// The maximum number of requests in that queue.
        #[n(1)]
        max: u64,
        /// The minimum time to wait before retrying.
        #[n(2)]
        retry_after: Nanos,
    },
}

impl From<QueueFull> for ReplicaError {
    fn from(QueueFull { queue, max }: QueueFull) -> ReplicaError {
        ReplicaError::QueueFull { queue, max, retry_after: QUEUE_FULL_RETRY_AFTER }
    }
}

fn advise_opening(requiring: &[NodeId], silent: &[NodeId]) -> String {
    let requiring = requiring.iter().map(|id| {
        format!("the settings of node {id} require tokens: restart it without access.require_tokens (--require-tokens)")
    });
    let silent =
        silent.iter().map(|id| format!("node {id} has not reported its settings: start it, or remove it"));
    requiring.chain(silent).collect::<Vec<_>>().join("; ")
}

fn advise_upgrade(needed: LogVersion, behind: &[NodeId]) -> String {
    let ids: Vec<_> = behind.iter().map(|id| format!("node {id}")).collect();
    if ids.is_empty() {
        // No member is outdated: the last outdated member has just been upgraded, and the leader is about to
        // switch to the new log version.
        return "the last member was upgraded just now: try again in a second".to_owned();
    }
    // Messages for users call the log version "rules".
    format!(
        "this needs all members to know rules {needed}, but these members do not, or are unreachable: {}; upgrade them first, or remove \
             any that will not return",
        ids.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A follower decodes the leader's refusal, and either may be the newer node.
    #[test]
    fn a_failed_transfer_is_understood_across_an_upgrade() {
        #[derive(Debug, PartialEq, Encode, Decode)]
        enum Released {
            #[n(6)]
            TransferTimedOut(#[n(0)] NodeId),
        }
        let new =
            minicbor::to_vec(MemberRefusal::TransferFailed(2, Some(TransferObstacle::Stalled))).unwrap();
        assert_eq!(minicbor::decode::<Released>(&new).unwrap(), Released::TransferTimedOut(2));
        let old = minicbor::to_vec(Released::TransferTimedOut(2)).unwrap();
        assert_eq!(minicbor::decode::<MemberRefusal>(&old).unwrap(), MemberRefusal::TransferFailed(2, None));
    }
}
