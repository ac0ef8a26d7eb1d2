//! The instances of templates that a node has. Only a simulation can see them.

use std::collections::BTreeMap;

use tollgate_limiter::{ClusterTime, Nanos, ResourceName};
use tollgate_replica::members::NodeId;

/// The instances and overrides in a node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceList {
    /// When the instances were recorded.
    pub at: Nanos,
    /// The node that has the state.
    pub node: NodeId,
    /// The last log entry that the state contains.
    pub index: u64,
    /// Each instance with its template, and each override with `None`.
    pub resources: BTreeMap<ResourceName, Option<ResourceName>>,
    /// Whether a template change has not reached all instances yet.
    pub has_pending_template_changes: bool,
    /// When the limiter next needs a log entry, for example to remove an instance.
    pub next_due: Option<ClusterTime>,
}
