//! Why a call was not carried out.

use minicbor::{Decode, Encode};
use tollgate_limiter::{Label, LogVersion, Nanos, ResourceName};

use super::Permission;
use crate::members::NodeId;

/// Why the membership stays as it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum MemberRefusal {
    /// The id or an address is taken.
    #[error("member {0} has that id or address already")]
    #[n(0)]
    Exists(#[n(0)] NodeId),
    /// The id was a member's once.
    #[error("node id {0} was removed before, and a removed id is never used again: choose a new one")]
    #[n(1)]
    IdWasRemoved(#[n(0)] NodeId),
    /// No such member.
    #[error("there is no member {0}")]
    #[n(2)]
    NotFound(#[n(0)] NodeId),
    /// One at a time.
    #[error("another change of the membership is in progress; try again when it is done")]
    #[n(3)]
    ChangeInProgress,
    /// The cluster would have no voter.
    #[error("member {0} is the last voter; a cluster cannot be without one")]
    #[n(4)]
    LastVoter(#[n(0)] NodeId),
    /// Only a voter can lead.
    #[error("member {0} is not a voter")]
    #[n(5)]
    NotAVoter(#[n(0)] NodeId),
    /// The other node did not take over in time.
    #[error("member {0} did not take over within an election timeout; the old leader goes on")]
    #[n(6)]
    TransferTimedOut(#[n(0)] NodeId),
    /// It is known by another data directory.
    #[error(
        "member {0} is known by another data directory: it lost its disk; remove it and add it under a new id"
    )]
    #[n(7)]
    WipedData(#[n(0)] NodeId),
    /// The voters that answer would be no quorum any more.
    #[error(
        "without member {without} the voters that answer would be no quorum, and nothing could be granted any more: {} not answer; \
         bring back what is missing, or remove that first", who_does(.missing)
    )]
    #[n(8)]
    QuorumLost {
        /// The member that was to be removed.
        #[n(0)]
        without: NodeId,
        /// The other voters that do not answer.
        #[n(1)]
        missing: Vec<NodeId>,
    },
}

fn who_does(members: &[NodeId]) -> String {
    let names: Vec<_> = members.iter().map(|id| format!("member {id}")).collect();
    format!("{} {}", names.join(" and "), if names.len() == 1 { "does" } else { "do" })
}

/// What a caller can do when an outcome is not known.
const REPEAT: &str = "acquire again with the same request_id; renew or release again, where PERMIT_ENDED may mean that it \
    was done; before any other change is repeated, read what is there";

/// Why a call was not carried out. Typed by what the caller can do next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum ReplicaError {
    /// Nothing was done; call the leader.
    #[error("this node does not lead")]
    #[n(0)]
    NotLeader {
        /// The current leader, if known.
        #[n(0)]
        leader: Option<NodeId>,
    },
    /// Nothing was done; no leader is known.
    #[error("no leader is known: the cluster has no quorum, or is electing")]
    #[n(1)]
    NoLeader,
    /// Nothing was done; too many calls are under way.
    #[error("too many calls are under way; try again in {retry_after}")]
    #[n(2)]
    Overloaded {
        /// When to try again.
        #[n(0)]
        retry_after: Nanos,
    },
    /// It may have been done, or may yet be.
    #[error("the outcome is not known: it may have taken effect; {REPEAT}")]
    #[n(3)]
    OutcomeUnknown,
    /// Nothing was done; the node is shutting down.
    #[error("this node is shutting down; ask another one")]
    #[n(4)]
    ShuttingDown,
    /// Nothing was done; the leader's disk has too little room to write.
    #[error(
        "the leader has less room on its disk than its reserve (storage.disk_reserve): nothing is granted, renewed or \
         released until it has more, or a node with room leads"
    )]
    #[n(5)]
    StorageFull,
    /// Nothing was done: some members are of a version that does not know how to carry this out.
    #[error("{}", advise_upgrade(*needed, behind))]
    #[n(8)]
    NotAllUpgraded {
        /// The rules by which the call can be carried out.
        #[n(0)]
        needed: LogVersion,
        /// Members that do not know them, or have not said so since they were upgraded.
        #[n(1)]
        behind: Vec<NodeId>,
    },
    /// The deadline passed while the outcome was open.
    #[error("the deadline passed before the answer: it may have taken effect; {REPEAT}")]
    #[n(6)]
    DeadlineExceeded,
    /// The deadline passed before the answer to a question, which changes nothing. Only the node that the client asked says so, and no
    /// node to another: earlier versions could not read it.
    #[error("the deadline passed before the answer; nothing was changed")]
    #[n(11)]
    NoAnswer,
    /// Nothing was done: the token was revoked, or has ended.
    #[error("the token is not valid: it was never created, was revoked, or has ended")]
    #[n(9)]
    TokenEnded,
    /// Nothing was done: the token does not allow it.
    #[error("the token does not allow {permission} on {on}")]
    #[n(10)]
    NotPermitted {
        /// What it would have to allow.
        #[n(0)]
        permission: Permission,
        /// On what, in words.
        #[n(1)]
        on: String,
    },
    /// Nothing was done; the waiting queue is full.
    #[error("as many requests wait for {queue} as may ({max}); try again in {retry_after}")]
    #[n(7)]
    QueueFull {
        /// Which queue.
        #[n(0)]
        queue: FullQueue,
        /// How many it holds.
        #[n(1)]
        max: u64,
        /// When to try again, at the earliest.
        #[n(2)]
        retry_after: Nanos,
    },
}

fn advise_upgrade(needed: LogVersion, behind: &[NodeId]) -> String {
    let ids: Vec<_> = behind.iter().map(|id| format!("node {id}")).collect();
    match ids.is_empty() {
        // All members know the rules since a moment ago, and the log will follow them at once.
        true => "the last member was upgraded just now: try again in a second".to_owned(),
        false => format!(
            "this needs all members to know rules {needed}, and these do not, or are away: {}; upgrade them first, or remove \
             those that are gone for good",
            ids.join(", ")
        ),
    }
}

/// Which bound on waiting requests was reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum FullQueue {
    /// The resource: [`tollgate_limiter::Queueing::max_waiters`].
    #[error("resource {0}")]
    #[n(0)]
    Resource(#[n(0)] ResourceName),
    /// The consumer, at one resource: [`tollgate_limiter::Queueing::max_waiters_per_consumer`].
    #[error("consumer `{0}` at this resource")]
    #[n(1)]
    Consumer(#[n(0)] Label),
    /// All resources of the cluster together.
    #[error("all resources together")]
    #[n(2)]
    Cluster,
    /// The bearer of the token, at all resources: its share of what the leader holds.
    #[error("the bearer of this token, at all resources")]
    #[n(3)]
    Token,
}
