//! A node that has only ever run alone, and whose configuration now names other peers.
//!
//! Either its cluster is about to grow, or the node was started once before it got its real configuration. If
//! it has no resources or tokens, it discards its cluster and becomes a [`Newcomer`](super::Newcomer).
//! Otherwise it serves requests, unless a peer belongs to another cluster that is in use, which means that it
//! has data or several members.

use std::{collections::BTreeSet, sync::Arc};

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};

use super::DiscoveryResponse;
use crate::{
    backup::StateCopy,
    entry::Change,
    members::{Incarnation, Members, NodeId},
    storage::data_dir::DataDir,
};

/// The id of a node that has only ever run alone.
const STANDALONE_ID: NodeId = 1;

/// The state of a data directory whose cluster has never had a second member.
#[derive(Clone, Debug)]
pub struct Standalone {
    /// The member list, which contains only this node.
    pub members: Members,
    /// Whether the cluster has no resources and no tokens.
    pub is_empty: bool,
}

impl Standalone {
    /// Reads the state. Returns `None` if the cluster has ever had other members, or if the directory cannot
    /// be read. The replica reports read errors when it starts.
    pub fn read(data_dir: &Arc<DataDir>) -> Option<Standalone> {
        // Check the id and the founders first, to avoid reading the log.
        let founders = data_dir.founders().ok()?;
        let has_fellow_founders = founders.as_ref().is_some_and(|founders| !founders.is_standalone());
        if data_dir.identity().node != STANDALONE_ID || has_fellow_founders {
            return None;
        }
        let mut state = StateCopy::read(data_dir).ok()?;
        // The node got its id, but stopped before it began its log.
        if state.machine.index() == 0 && !data_dir.has_begun() {
            return founders.map(|members| Standalone { members, is_empty: true });
        }
        if !state.machine.members().is_standalone() || state.entries.iter().any(adds_another_member) {
            return None;
        }
        state.apply_whole_log().ok()?;
        Some(Standalone {
            members: Members::clone(state.machine.members()),
            is_empty: state.machine.limiter().view().is_empty(),
        })
    }
}

/// Whether the entry changes the membership, other than by changing the addresses of this node. Returns true
/// for an unreadable change, so that a log that may belong to a larger cluster is never discarded.
fn adds_another_member(entry: &Entry) -> bool {
    if entry.get_entry_type() != EntryType::EntryConfChangeV2 {
        return false;
    }
    let Ok(change) = ConfChangeV2::parse_from_bytes(&entry.data) else { return true };
    match minicbor::decode(change.get_context()) {
        // A change of addresses is recorded as adding the same member again.
        Ok(Change::Add(member)) => member.id != STANDALONE_ID,
        _ => true,
    }
}

/// The configured peers of a one-node cluster that turn out to belong to another cluster. While any such peer
/// exists, this node grants no permits.
#[derive(Clone, Debug)]
pub struct ConflictingClusters {
    own_incarnation: Incarnation,
    addresses: BTreeSet<String>,
}

impl ConflictingClusters {
    /// Creates an empty set for this node.
    pub fn new(own_incarnation: Incarnation) -> ConflictingClusters {
        ConflictingClusters { own_incarnation, addresses: BTreeSet::new() }
    }

    /// Records whether the peer at `address` belongs to another cluster, according to its answer. A peer that
    /// stops answering keeps its last status.
    pub fn note(&mut self, address: &str, answer: &DiscoveryResponse) {
        let is_other_cluster = match answer {
            DiscoveryResponse::Cluster { members, .. } => {
                let this_node = members.with_incarnation(Some(self.own_incarnation));
                this_node.is_none()
            }
            DiscoveryResponse::Empty { .. } => false,
        };
        if is_other_cluster && answer.is_in_use() {
            self.addresses.insert(address.to_owned());
        } else {
            self.addresses.remove(address);
        }
    }

    /// Returns the address of a peer that belongs to another cluster, if there is any.
    pub fn first(&self) -> Option<&str> {
        self.addresses.first().map(String::as_str)
    }
}
