//! What only the leader knows, because it is not in the log: waiting requests, running proxies, and the room on its disk.

use minicbor::{Decode, Encode};
use tollgate_limiter::{Nanos, ResourceName};

/// The leader's part of an overview.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Activity {
    /// The leader has no room on its disk, and grants nothing.
    #[n(0)]
    pub storage_full: bool,
    /// The resources for which requests wait.
    #[n(1)]
    pub queues: Vec<QueueSummary>,
    /// The last report of each running proxy, by address.
    #[n(2)]
    pub proxies: Vec<ProxyReport>,
}

/// The requests that wait for a resource.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct QueueSummary {
    /// Which resource.
    #[n(0)]
    pub resource: ResourceName,
    /// How many requests.
    #[n(1)]
    pub waiting: u64,
    /// How long the oldest has waited.
    #[n(2)]
    pub oldest_wait: Nanos,
}

/// The figures that a proxy reports.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ProxyReport {
    /// Identifies the proxy.
    #[n(0)]
    pub address: String,
    /// The time that the counts cover; not zero.
    #[n(1)]
    pub period: Nanos,
    /// The figures of each upstream.
    #[n(2)]
    pub upstreams: Vec<ProxyUpstream>,
}

/// A proxy's figures for one upstream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ProxyUpstream {
    /// The upstream's resource.
    #[n(0)]
    pub resource: ResourceName,
    /// Calls answered in the period.
    #[n(1)]
    pub calls: u64,
    /// How many of them were answered without the vendor.
    #[n(2)]
    pub cached: u64,
    /// Calls that wait.
    #[n(3)]
    pub waiting: u64,
    /// How long the oldest has waited.
    #[n(4)]
    pub longest_wait: Nanos,
    /// Why calls do not get through; empty if they do.
    #[n(5)]
    pub problem: String,
}
