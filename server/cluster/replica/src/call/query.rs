//! The read-only requests that a replica answers.

use minicbor::{Decode, Encode};
use tollgate_history::{Period, audit::AuditQuery};
use tollgate_limiter::{CacheQuery, CallTarget, Label, ResourceName, ResourcePattern, Work};

/// A read-only request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Query {
    /// The definition of one resource.
    #[n(0)]
    Resource(#[n(0)] ResourceName),
    /// A page of resource definitions, ordered by name.
    #[n(1)]
    Resources {
        /// Return only names that sort after this name.
        #[n(0)]
        after: Option<ResourceName>,
        /// Return only names with this prefix.
        #[n(1)]
        prefix: String,
        /// The maximum number of resources to return.
        #[n(2)]
        max: u32,
        /// Return only names that match one of these patterns. Empty means all names.
        #[cbor(n(3), default)]
        within: Vec<ResourcePattern>,
        /// Also return the instances of templates.
        #[cbor(n(4), default)]
        with_instances: bool,
    },
    /// The current usage of a resource's limits.
    #[n(2)]
    Usage {
        /// The name of the resource.
        #[n(0)]
        name: ResourceName,
        /// Return only the counters of this subject or key, for limits that count each subject or key
        /// separately.
        #[n(1)]
        scope_value: Option<Label>,
        /// The maximum number of counters to return for each limit.
        #[n(2)]
        max_scope_values: u32,
    },
    /// The cluster as the leader sees it.
    #[n(3)]
    Cluster,
    /// The cluster as the called node sees it. Any node responds immediately, even if there is no leader.
    #[n(4)]
    ClusterHere,
    /// An estimate of how long the given work would take under the current limits.
    #[n(5)]
    Estimate(#[n(0)] Work),
    /// The feedback rules of a resource, which define how it reacts to vendor responses. A follower responds
    /// if it knows the resource, and otherwise returns [`NotLeader`](super::ReplicaError::NotLeader). The
    /// leader always responds.
    #[n(6)]
    FeedbackRulesHere(#[n(0)] CallTarget),
    /// The history of vendor calls, errors and queues.
    #[n(7)]
    History {
        /// How far back the history reaches.
        #[n(0)]
        period: Period,
        /// Return only the history of this resource.
        #[n(1)]
        resource: Option<ResourceName>,
        /// Return only resources that match one of these patterns. Empty means all resources.
        #[n(2)]
        within: Vec<ResourcePattern>,
    },
    /// The leader's [`Activity`](tollgate_monitor::Activity): waiting requests and running proxies, for all
    /// resources.
    #[n(12)]
    Activity,
    /// A page of the audit log.
    #[n(20)]
    Audit(#[n(0)] AuditQuery),
    /// Which responses in the proxies' caches are still valid.
    #[n(21)]
    Cache(#[n(0)] CacheQuery),
}
