//! Tests how the leader tracks running and silent proxies.

use super::*;

fn report(address: &str, upstreams: usize) -> (ProxyId, ProxyReport) {
    let upstreams = vec![ProxyUpstream::idle(ResourceName::new("a").unwrap()); upstreams];
    let report =
        ProxyReport { address: address.to_owned(), period: Nanos::from_secs(1), upstreams, stays: true };
    (ProxyId { address: address.to_owned(), token: None }, report)
}

#[test]
fn upstreams_of_a_proxy_that_stops_reporting_no_longer_count_towards_the_upstream_maximum() {
    let mut proxies = Proxies::default();
    let mut store_report = |(id, report), now| proxies.store_report(id, report, now).is_ok();
    assert!(store_report(report("one", UPSTREAMS_MAX), Nanos::ZERO));
    assert!(store_report(report("one", UPSTREAMS_MAX), Nanos::ZERO), "a report replaces the last one");
    assert!(!store_report(report("two", 1), Nanos::ZERO));
    assert!(store_report(report("two", 1), SILENT_AFTER));
    let (_, second_report) = report("two", 1);
    assert!(proxies.running(SILENT_AFTER).eq([&second_report]));
}

#[test]
fn requests_are_delivered_even_if_the_report_does_not_fit() {
    let (id, oversized) = report("one", UPSTREAMS_MAX + 1);
    let request = ProxyRequest { resource: ResourceName::new("a").unwrap(), id: String::new(), import: None };
    let mut proxies = Proxies::default();
    proxies.requests.insert(id.clone(), vec![request.clone()]);

    let first = proxies.exchange_report_for_requests(id.clone(), oversized.clone(), Nanos::ZERO);
    assert_eq!(first, Ok(vec![request]));
    let second = proxies.exchange_report_for_requests(id, oversized, Nanos::ZERO);
    assert_eq!(second, Err(TooManyProxies { retry_after: SILENT_AFTER }));
}

/// Applies the pending records to `watched`, as the log would.
fn commit(proxies: &mut Proxies, watched: &mut WatchedProxies) {
    for record in proxies.take_records() {
        match record {
            ProxyRecord::Watch(id, proxy) => watched.insert(id, proxy),
            ProxyRecord::Forget(id) => watched.remove(&id),
            other => panic!("unexpected {other:?}"),
        };
    }
}

#[test]
fn problems_reported_by_a_stopped_proxy_survive_a_change_of_leader() {
    for was_killed in [false, true] {
        let (id, mut last_report) = report("one", 1);
        // A proxy that is killed still expected to keep running when it last reported.
        last_report.stays = was_killed;
        last_report.upstreams[0].failing_tenant_count = 3;
        let mut watched = WatchedProxies::new();
        let mut old = Proxies::default();
        old.restore_problems(&watched, Nanos::ZERO);
        old.update_record(&id, &last_report, &watched, Nanos::ZERO);
        old.store_report(id, last_report, Nanos::ZERO).unwrap();
        commit(&mut old, &mut watched);
        old.sweep(&watched, SILENT_AFTER);
        commit(&mut old, &mut watched);

        let mut new = Proxies::default();
        new.restore_problems(&watched, Nanos::ZERO);
        new.sweep(&watched, Nanos::ZERO);
        assert_eq!(
            new.unresolved.reports(SILENT_AFTER, SILENT_AFTER)[0].upstreams[0].failing_tenant_count,
            3
        );

        // Start a healthy proxy for the same resource, which ends the problem and the monitoring of the old
        // proxy.
        let (successor, healthy) = report("two", 1);
        new.store_report(successor, healthy, GONE_LISTED_FOR).unwrap();
        new.sweep(&watched, GONE_LISTED_FOR);
        commit(&mut new, &mut watched);
        assert!(watched.is_empty());
    }
}

#[test]
fn a_new_leader_lists_an_unresponsive_proxy_as_gone_until_another_proxy_replaces_it() {
    let (id, report) = report("one", 1);
    let mut old = Proxies::default();
    let mut new = Proxies::default();
    old.update_record(&id, &report, &WatchedProxies::new(), Nanos::ZERO);
    let Some(ProxyRecord::Watch(id, record)) = old.take_records().next() else { panic!("no record") };
    let watched = WatchedProxies::from([(id.clone(), record)]);
    old.update_record(&id, &report, &watched, Nanos::ZERO);
    assert_eq!(old.take_records().count(), 0, "further reports write nothing");

    let elected = Nanos::from_secs(100);
    new.sweep(&watched, elected);
    assert_eq!(new.list(&watched, elected, |_| true), []);
    assert_eq!(new.list(&watched, elected + SILENT_AFTER, |_| true)[0].upstreams[0].problem, "GONE");
    new.sweep(&watched, elected + GONE_LISTED_FOR);
    assert_eq!(new.take_records().count(), 0, "no other proxy serves the resource yet");
    let (successor, report) = self::report("two", 1);
    new.store_report(successor, report, elected + GONE_LISTED_FOR).unwrap();
    new.sweep(&watched, elected + GONE_LISTED_FOR);
    assert!(new.take_records().eq([ProxyRecord::Forget(id)]));
}
