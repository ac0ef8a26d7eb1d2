//! The state that all services of a node share.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tollgate_limiter::Label;
use tollgate_replica::{handle::Status, members::NodeId};
use tollgate_vendors::preset::Presets;

use crate::{
    access::Access, metrics::Metrics, router::Router, traces::Traces, transport::contacts::Contacts,
    version::Versions,
};

/// One node, as its services see it. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    /// The name that all members of the cluster share.
    pub cluster: Arc<str>,
    /// This node.
    pub id: NodeId,
    /// Sends calls to the leader, which is this node or another one.
    pub router: Router,
    /// The current status of the replica.
    pub status: watch::Receiver<Status>,
    /// The metrics of this node.
    pub metrics: Metrics,
    /// The software versions of the nodes that passed the handshake, and of this one.
    pub versions: Versions,
    /// Which members this node reaches, and which reach it.
    pub contacts: Contacts,
    /// The presets with which vendors' responses are read: those of the program, and those that the configuration names.
    pub presets: Arc<Presets>,
    /// Names by which clients reach this node, beside those of the members.
    pub allowed_hosts: Arc<[String]>,
    /// `https` if the client port has TLS, else `http`.
    pub client_scheme: &'static str,
    /// Whether responses name the leader's address, to which clients then move.
    pub redirect_clients: bool,
    /// Finds out who calls.
    pub access: Arc<Access>,
    /// Takes the spans of requests that belong to traces.
    pub traces: Traces,
    /// Vendors for which there is no preset.
    pub unknown_vendors: UnknownVendors,
    /// The request that holds this semaphore looks up which resource a misspelt name meant. So if a fleet calls a deleted resource,
    /// only one call in many costs more than its refusal.
    pub nearest_name: Arc<Semaphore>,
    /// Cancelled when the node was asked to stop: then it is not ready any more, but still serves. A child of `stopping`.
    pub draining: CancellationToken,
    /// Cancelled when the node begins to shut down: then long streams and waits end.
    pub stopping: CancellationToken,
}

/// Vendors that resources name, but for which this node has no preset to read their responses. There are no more of them
/// than resources.
#[derive(Clone, Debug, Default)]
pub struct UnknownVendors(Arc<Mutex<BTreeSet<Label>>>);

impl UnknownVendors {
    /// Records a vendor. Returns whether it is new, so that each is logged only once.
    pub fn insert(&self, vendor: &Label) -> bool {
        self.0.lock().insert(vendor.clone())
    }
}
