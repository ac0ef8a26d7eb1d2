//! How a node with an empty disk, a [`Newcomer`], gets its id: it founds a cluster with its peers, or joins
//! an existing cluster. This module does no I/O, so the server and the simulator run the same protocol and
//! only deliver its messages.
//!
//! A newcomer queries all configured peers, in rounds. The cluster binds every node id to one
//! [incarnation](crate::members::Incarnation). A newcomer takes an id only if the member list shows its own
//! incarnation at its own address. No vote was ever cast under that id, because this directory has never had
//! an id.
//!
//! A directory without an id may be a copy, for example from a machine image. So it gets a new incarnation at
//! each start, which the cluster treats like a wiped disk. That ends once the node has confirmed that it is
//! ready to found a cluster ([`DiscoveryRequest::Confirm`]): the new cluster lists it under that incarnation,
//! and may need its vote.
//!
//! **Joining.** Once any peer knows a cluster, the newcomer never founds a new one. It asks the leader, which
//! connects back to the newcomer's address and adds it as a learner
//! ([`Call::Admit`](crate::call::Call::Admit)).
//!
//! **Founding.** Only the first peer in sorted order founds a cluster, and only if *all* peers are empty and
//! have the same peer list. If a quorum were enough, two wiped nodes would found a second cluster while the
//! third is down. The other peers then find their ids in the new cluster's member list.
//!
//! Answers may be stale when they arrive, so the first peer asks twice. If both rounds find the same empty
//! directories, all were empty at one moment between the rounds.
//!
//! The second question also makes each peer discard the answers of its own current round. Suppose A founds a
//! cluster, sends B the member list, loses its disk, and founds a cluster again. If the old list arrives
//! late, B must not take its id from it.

mod newcomer;
mod standalone;
mod waiting;

use minicbor::{Decode, Encode};

pub use self::{
    newcomer::Newcomer,
    standalone::{ConflictingClusters, Standalone},
    waiting::Waiting,
};
use crate::{
    handle::Status,
    machine::FOUNDING_INDEX,
    members::{Member, Members, NodeId},
};

/// A discovery request, sent by a newcomer to its peers, or by the leader to a newcomer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum DiscoveryRequest {
    /// Asks whether the node belongs to a cluster.
    #[n(0)]
    Probe,
    /// Asks once more whether the node's disk is empty, just before a cluster is founded. The peer whose
    /// address sorts first sends this, and founds the cluster only if all disks are still empty.
    #[n(1)]
    Confirm,
    /// A probe that also asks the leader to admit the given node.
    #[n(2)]
    Join(#[n(0)] Member),
}

/// A node's response to a discovery request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum DiscoveryResponse {
    /// The node has no id yet.
    #[n(0)]
    Empty {
        /// The node's addresses and incarnation.
        #[n(0)]
        node: Member,
        /// The node's configured peers, sorted.
        #[n(1)]
        peers: Vec<String>,
        /// Whether the node only joins and never founds a cluster, because it has seen a cluster or is
        /// configured to join.
        #[n(2)]
        only_joins: bool,
    },
    /// The node has an id, so a cluster exists.
    #[n(1)]
    Cluster {
        /// The members, as of the last log entry that the node applied.
        #[n(0)]
        members: Members,
        /// Whether `members` lists the cluster's founding members. True if the node has applied no log entry
        /// since the cluster was founded.
        #[n(1)]
        are_founders: bool,
        /// The leader's peer address, if the node knows a leader.
        #[n(2)]
        leader: Option<String>,
        /// Why the node declined to admit the newcomer, if it did.
        #[n(3)]
        refusal: Option<String>,
        /// Whether the cluster has no resources and no tokens.
        #[cbor(n(4), default)]
        is_empty: bool,
    },
}

impl DiscoveryResponse {
    /// The answer of a node that has an id.
    pub fn of(status: &Status, refusal: Option<String>) -> DiscoveryResponse {
        let leader = status.leader.and_then(|leader| status.members.by_id.get(&leader));
        DiscoveryResponse::Cluster {
            members: Members::clone(&status.members),
            are_founders: status.applied_index == FOUNDING_INDEX,
            leader: leader.map(|leader| leader.peer_address.clone()),
            refusal,
            is_empty: status.is_empty,
        }
    }

    /// Whether the answer comes from a cluster that has several members, or any resources or tokens.
    pub fn is_in_use(&self) -> bool {
        matches!(self, DiscoveryResponse::Cluster { members, is_empty, .. } if members.by_id.len() > 1 || !is_empty)
    }

    /// Whether the answer comes from `newcomer`. The leader admits a node only after such an answer from the
    /// node's peer address.
    pub fn is_from(&self, newcomer: &Member) -> bool {
        matches!(self, DiscoveryResponse::Empty { node, .. } if node == newcomer)
    }
}

/// The id that a new node has obtained. The node must store it durably before it sends any message under that
/// id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// The node's new id.
    pub id: NodeId,
    /// The founding members, with which the node's log begins. If `None`, the log starts empty, and the
    /// leader sends a snapshot.
    pub founders: Option<Members>,
}

#[cfg(test)]
mod tests;
