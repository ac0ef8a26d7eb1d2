//! Tracks which members this node can connect to, and which members connect to it. The two differ if an
//! address is wrong or one direction is blocked. Tracking both lets a node explain a missing leader without
//! the other nodes' logs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use tollgate_replica::members::{Member, NodeId};

/// The connections between this node and the others. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Connectivity(Arc<Mutex<Connections>>);

#[derive(Debug, Default)]
struct Connections {
    /// Why there is no connection to a node, with the address that was tried.
    failures: BTreeMap<NodeId, String>,
    /// The node id of each inbound connection. A node that reconnects may briefly appear twice.
    inbound_peers: Vec<NodeId>,
    /// For each connection that a search has opened: the node that was found, and its address. That node is
    /// this node if the connection is inbound.
    found: Vec<(NodeId, String)>,
}

impl Connectivity {
    /// Records that this node has connected to `node`.
    pub fn record_connected(&self, node: NodeId) {
        self.0.lock().failures.remove(&node);
    }

    /// Records that this node failed to connect to `node`.
    pub fn record_failure(&self, node: NodeId, address: &str, reason: impl ToString) {
        self.0.lock().failures.insert(node, format!("{address}: {}", reason.to_string()));
    }

    /// Returns why the last attempt to connect to `node` failed, or `None` if it did not fail.
    pub fn last_failure(&self, node: NodeId) -> Option<String> {
        self.0.lock().failures.get(&node).cloned()
    }

    /// The nodes that are connected to this one.
    pub fn inbound_peers(&self) -> BTreeSet<NodeId> {
        self.0.lock().inbound_peers.iter().copied().collect()
    }

    /// Records an inbound connection from `node`, until the returned guard is dropped.
    pub fn track_inbound(&self, node: NodeId) -> InboundConnection {
        self.0.lock().inbound_peers.push(node);
        InboundConnection { node, connectivity: self.clone() }
    }

    /// Records that a search has found `node` at `address`, until the returned guard is dropped.
    pub fn track_found(&self, node: NodeId, address: &str) -> FoundConnection {
        let entry = (node, address.to_owned());
        self.0.lock().found.push(entry.clone());
        FoundConnection { entry, connectivity: self.clone() }
    }

    /// The address at which `member` was found, unless the cluster has recorded that address since.
    pub fn found_at(&self, member: &Member) -> Option<String> {
        let connections = self.0.lock();
        let (_, address) = connections.found.iter().rfind(|(node, _)| *node == member.id)?;
        (!address.eq_ignore_ascii_case(&member.peer_address)).then(|| address.clone())
    }
}

/// Keeps the result of a search recorded in [`Connectivity`] until it is dropped.
pub struct FoundConnection {
    entry: (NodeId, String),
    connectivity: Connectivity,
}

impl Drop for FoundConnection {
    fn drop(&mut self) {
        let found = &mut self.connectivity.0.lock().found;
        if let Some(index) = found.iter().position(|entry| *entry == self.entry) {
            found.remove(index);
        }
    }
}

/// Keeps an inbound connection recorded in [`Connectivity`] until it is dropped.
pub struct InboundConnection {
    node: NodeId,
    connectivity: Connectivity,
}

impl Drop for InboundConnection {
    fn drop(&mut self) {
        let inbound_peers = &mut self.connectivity.0.lock().inbound_peers;
        if let Some(index) = inbound_peers.iter().position(|caller| *caller == self.node) {
            inbound_peers.swap_remove(index);
        }
    }
}
