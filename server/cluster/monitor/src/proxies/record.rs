//! Builds and reads the log's record of a proxy.
//!
//! The record lists the proxy's upstreams. If an upstream has a backlog, the record also names the store that
//! holds it. For example, a proxy crashes while calls to `crm` wait in store 7. That backlog is *stranded*
//! until a running proxy reports that it serves `crm` from store 7.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use tollgate_limiter::{LostCalls, ResourceName};

use super::{ProxyId, ProxyUpstream};

/// A fact from the proxies' reports that the replica writes to the log.
#[derive(Debug, PartialEq, Eq)]
pub enum ProxyRecord {
    /// The proxy is listed as gone if its reports stop.
    Watch(ProxyId, WatchedProxy),
    /// The proxy has shut down cleanly, or has been gone for a long time.
    Forget(ProxyId),
    /// These calls are added to the tally.
    LostCalls(LostCalls),
}

/// The proxies that should be running.
pub type WatchedProxies = BTreeMap<ProxyId, WatchedProxy>;

/// The log's record of a monitored proxy. It lets a new leader notice a missing proxy that has never reported
/// to that leader.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WatchedProxy {
    /// For each vendor API that the proxy serves: its resource, and the id of the proxy's database if
    /// deferred calls wait there.
    #[n(0)]
    pub upstreams: Vec<(ResourceName, Option<u64>)>,
    /// Whether the proxy is expected to be running. After a clean shutdown, a proxy is monitored only because
    /// it has left deferred calls or problems behind.
    #[n(1)]
    pub stays: bool,
    /// The problems that a stopped proxy has left behind, until another proxy takes over.
    #[cbor(n(2), default, skip_if = "Vec::is_empty")]
    pub problems: Vec<ProxyUpstream>,
}

/// Identifies a database of deferred calls. Several proxies can share a store.
pub type StoreId = u64;

/// An upstream's resource, and the store that holds its backlog. The store is `None` if there is no backlog
/// to watch.
pub type WatchedUpstream = (ResourceName, Option<StoreId>);

/// Builds the log's record of a proxy. If the proxy is not expected to run, only upstreams with a backlog are
/// kept. Returns `None` if nothing is left to watch.
pub fn build_record(
    upstreams: impl Iterator<Item = WatchedUpstream>,
    is_expected_to_run: bool,
    problems: Vec<ProxyUpstream>,
) -> Option<WatchedProxy> {
    let upstreams: Vec<_> = upstreams.filter(|(_, store)| is_expected_to_run || store.is_some()).collect();
    if upstreams.is_empty() && problems.is_empty() {
        return None;
    }
    Some(WatchedProxy { upstreams, stays: is_expected_to_run, problems })
}

/// Returns the upstream's resource, paired with its store's id if it has a backlog.
pub fn with_backlog_store(upstream: &ProxyUpstream) -> WatchedUpstream {
    let backlog = upstream.deferred.as_ref().filter(|calls| calls.waiting > 0);
    (upstream.resource.clone(), backlog.map(|calls| calls.store))
}

/// Lists all resources of a silent proxy. A resource is paired with its store's id if it has a backlog that
/// no running proxy serves, and otherwise with `None`.
pub fn with_stranded_stores(
    proxy: &WatchedProxy,
    served_backlogs: &BTreeSet<(ResourceName, StoreId)>,
) -> impl Iterator<Item = WatchedUpstream> {
    let upstreams = proxy.upstreams.iter();
    upstreams.map(|(resource, store)| {
        let unserved = store.filter(|store| !served_backlogs.contains(&(resource.clone(), *store)));
        (resource.clone(), unserved)
    })
}

/// Lists the upstreams at which a silent proxy is missed, each with the problem that operators see.
pub fn abandoned_upstreams(
    proxy: &WatchedProxy,
    served_backlogs: &BTreeSet<(ResourceName, StoreId)>,
    is_wanted: &impl Fn(&ResourceName) -> bool,
) -> Vec<ProxyUpstream> {
    let mut upstreams = Vec::new();
    for (resource, store) in with_stranded_stores(proxy, served_backlogs) {
        let problem = match store {
            Some(_) => "BACKLOG_STRANDED",
            None if proxy.stays => "GONE",
            None => continue,
        };
        if is_wanted(&resource) {
            upstreams.push(ProxyUpstream { problem: problem.to_owned(), ..ProxyUpstream::idle(resource) });
        }
    }
    upstreams
}
