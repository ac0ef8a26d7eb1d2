//! The state that all services of a node share.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tollgate_limiter::{Label, LogVersion};
use tollgate_net::traces::Traces;
use tollgate_replica::{handle::Status, members::NodeId};
use tollgate_vendors::preset::Presets;

use crate::{
    access::Access, definition_cache::DefinitionCache, memory_budget::MemoryBudget, metrics::Metrics,
    router::Router, transport::connectivity::Connectivity, version::Versions,
};

/// One node, as its services see it. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    /// The cluster's name, which is the same on all members.
    pub cluster: Arc<str>,
    /// This node's id.
    pub id: NodeId,
    /// Sends calls to the leader, which is this node or another one.
    pub router: Router,
    /// The current status of the replica.
    pub status: watch::Receiver<Status>,
    /// The metrics of this node.
    pub metrics: Metrics,
    /// Bounds the memory of the calls in progress.
    pub memory: Arc<MemoryBudget>,
    /// The Tollgate versions of this node and of the nodes that it has been connected to.
    pub versions: Versions,
    /// The state of this node's connections to and from the other members.
    pub connectivity: Connectivity,
    /// The presets for interpreting vendor responses, both built in and configured.
    pub presets: Arc<Presets>,
    /// Definitions of resources, for applying the routes of their presets.
    pub definitions: DefinitionCache,
    /// Host names by which clients may reach this node, in addition to the members' names.
    pub allowed_hosts: Arc<[String]>,
    /// `https` if the client port has TLS, else `http`.
    pub client_scheme: &'static str,
    /// Whether responses name the leader's address, to which clients then move.
    pub redirect_clients: bool,
    /// Authenticates requests.
    pub access: Arc<Access>,
    /// Collects the spans of traced requests for export.
    pub traces: Traces,
    /// Vendors without a preset, for which a warning has already been logged.
    pub unknown_vendors: UnknownVendors,
    /// Allows only one search at a time for a similar resource name to suggest in a "not found" error. If
    /// many workers call a deleted resource, most of their calls then skip the search.
    pub name_suggestion_slot: Arc<Semaphore>,
    /// Cancelled when the node is asked to stop. The node then reports that it is not ready, but still
    /// serves. Cancelling `stopping` cancels this too.
    pub draining: CancellationToken,
    /// Cancelled when the node begins to shut down, which ends open streams and the requests that wait in the
    /// queue.
    pub stopping: CancellationToken,
}

impl Node {
    /// The log version that this node has applied. The leader's version is never lower.
    pub fn log_version(&self) -> LogVersion {
        self.status.borrow().log_version
    }
}

/// Vendors that resources name, but for which this node has no preset. The number of resources bounds the
/// size of the set.
#[derive(Clone, Debug, Default)]
pub struct UnknownVendors(Arc<Mutex<BTreeSet<Label>>>);

impl UnknownVendors {
    /// Records a vendor. Returns whether it is new, so that each is logged only once.
    pub fn insert(&self, vendor: &Label) -> bool {
        self.0.lock().insert(vendor.clone())
    }
}
