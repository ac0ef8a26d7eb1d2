//! The leader's part of an overview: waiting requests and running proxies. A new leader learns of a proxy with its next report.

use std::collections::BTreeMap;

use tollgate_limiter::{Nanos, ResourceName, TokenId};
use tollgate_queue::{QueueTime, WaitingByPriority};

use super::{
    super::call::{Activity, ProxyReport, QueueSummary, ReplicaError, Reply},
    Replica,
};

/// How long a proxy is listed after its last report.
const LISTED_FOR: Nanos = Nanos::from_secs(10);

/// Listed proxies; reports of further ones are refused.
const PROXIES_MAX: usize = 1_000;

/// Upstreams of all listed proxies together.
const UPSTREAMS_MAX: usize = 20_000;

/// The last report of each proxy, and when it arrived. The key has the token, so that no tenant replaces another's report.
#[derive(Default)]
pub(super) struct Proxies(BTreeMap<(String, Option<TokenId>), (ProxyReport, Nanos)>);

impl Proxies {
    fn list(&mut self, report: ProxyReport, token: Option<TokenId>, now: Nanos) -> Result<(), ReplicaError> {
        let key = (report.address.clone(), token);
        self.0.remove(&key);
        self.0.retain(|_, (_, arrived)| is_listed(*arrived, now));
        let upstreams: usize = self.0.values().map(|(report, _)| report.upstreams.len()).sum();
        if self.0.len() >= PROXIES_MAX || upstreams + report.upstreams.len() > UPSTREAMS_MAX {
            return Err(ReplicaError::Overloaded { retry_after: LISTED_FOR });
        }
        if !report.upstreams.is_empty() {
            self.0.insert(key, (report, now));
        }
        Ok(())
    }

    fn running(&self, now: Nanos) -> Vec<ProxyReport> {
        let listed = self.0.values().filter(|(_, arrived)| is_listed(*arrived, now));
        listed.map(|(report, _)| report.clone()).collect()
    }
}

fn is_listed(arrived: Nanos, now: Nanos) -> bool {
    now.saturating_sub(arrived) < LISTED_FOR
}

impl<C> Replica<C> {
    pub(super) fn list_proxy(
        &mut self,
        mut report: ProxyReport,
        token: Option<TokenId>,
        caller: C,
        now: Nanos,
    ) {
        report.upstreams.retain(|upstream| self.machine.limiter().has_resource(&upstream.resource));
        let listed = match &mut self.leadership {
            Some(leadership) => leadership.proxies.list(report, token, now),
            None => Err(ReplicaError::NotLeader { leader: None }),
        };
        self.reply(caller, listed.map(|()| Reply::ProxyListed));
    }

    /// Its cost does not grow with the number of idle resources.
    pub(super) fn activity(&self, moment: QueueTime) -> Activity {
        let Some(leadership) = &self.leadership else { return Activity::default() };
        let queues = leadership.waiters.queue.by_priority(moment);
        let summary = |(resource, waiting): (&ResourceName, WaitingByPriority)| QueueSummary {
            resource: resource.clone(),
            waiting: waiting.iter().map(|of| of.requests).sum(),
            oldest_wait: waiting.iter().map(|of| of.oldest).max().unwrap_or_default(),
        };
        Activity {
            storage_full: self.disk_is_low,
            queues: queues.map(summary).collect(),
            proxies: leadership.proxies.running(moment.monotonic),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::ProxyUpstream;

    fn report(address: &str, upstreams: usize) -> ProxyReport {
        let resource = ResourceName::new("a").unwrap();
        let upstream = ProxyUpstream {
            resource,
            calls: 1,
            cached: 0,
            waiting: 0,
            longest_wait: Nanos::ZERO,
            problem: String::new(),
        };
        ProxyReport {
            address: address.to_owned(),
            period: Nanos::from_secs(1),
            upstreams: vec![upstream; upstreams],
        }
    }

    #[test]
    fn a_silent_proxy_leaves_the_list_and_frees_its_place() {
        let mut proxies = Proxies::default();
        let (start, later) = (Nanos::ZERO, LISTED_FOR);
        for _ in 0..2 {
            proxies.list(report("one", UPSTREAMS_MAX), None, start).unwrap();
        }
        assert_eq!((proxies.running(start).len(), proxies.running(later).len()), (1, 0));
        assert!(proxies.list(report("two", 1), None, start).is_err());
        proxies.list(report("two", 1), None, later).unwrap();
        assert_eq!(proxies.running(later), [report("two", 1)]);
    }
}
