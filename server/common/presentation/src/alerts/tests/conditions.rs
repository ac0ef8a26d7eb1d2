//! Which conditions raise an alert.

use tollgate_model::{
    CallCounts, CallError, CallGroup, FailureCause, FailureRate, Label, LimitName, RecentCalls, StateBound,
};
use tollgate_proto::v1::{ConsumerHistory, GetClusterResponse, GetHistoryResponse, Member, ResourceHistory};

use super::*;

/// An hour and a day of history, with these calls in each step of 30 s, counted back from now. The vendor has
/// refused `throttled` calls in each step of each history.
fn traffic(calls: impl Fn(usize) -> u64, throttled: u64) -> Traffic {
    // `width` is the length of a step, in units of 30 s.
    let period = |steps: usize, width: usize| {
        let calls: Vec<_> =
            (0..steps).rev().map(|step| (step * width..(step + 1) * width).map(&calls).sum()).collect();
        let consumers = vec![ConsumerHistory { consumer: "sync".into(), cost: calls.clone() }];
        let history = ResourceHistory {
            name: "crm".into(),
            throttled: vec![throttled; steps],
            calls,
            consumers,
            ..Default::default()
        };
        let step = Duration::from_secs(30 * width as u64).try_into().ok();
        GetHistoryResponse { step, steps: steps as u32, resources: vec![history], ..Default::default() }
    };
    let hour = period(120, 1);
    let day = period(96, 30);
    Traffic(vec![hour, day])
}

#[test]
fn a_quota_is_predicted_to_run_out_only_while_heavy_use_continues() {
    let will_run_out = |used, resets_in: Option<Duration>, calls: &dyn Fn(usize) -> u64| {
        let quota = daily_quota(used, resets_in);
        open_kinds(&quota_alerts("crm", &[&quota], &traffic(calls, 0))) == ["quota_will_not_last"]
    };
    let resets_in_hours = |hours: u64| Some(Duration::from_secs(hours * 3_600));

    // 10 calls per 30 s are 1,200 an hour. The remaining 7,600 of the quota then last for 6.3 hours.
    let for_two_hours = |step| if step < 240 { 10 } else { 0 };
    assert!(will_run_out(2_400, resets_in_hours(7), &for_two_hours));
    assert!(will_run_out(2_400, None, &for_two_hours));
    assert!(!will_run_out(2_400, resets_in_hours(5), &for_two_hours));

    // A burst that ended 15 minutes ago.
    assert!(!will_run_out(2_400, resets_in_hours(20), &|step| if (30..40).contains(&step) {
        240
    } else {
        0
    }));

    // A steady 5,760 calls a day.
    assert!(!will_run_out(5_760, None, &|_| 2));
}

#[test]
fn a_quota_is_not_forecast_from_a_few_calls() {
    for (calls, used, expected) in [
        (1, 1_000, &[][..]),
        (9, 1_000, &[]),
        (10, 1_000, &["quota_will_not_last"]),
        (1, 7_000, &["quota_70"]),
        (1, 9_000, &["quota_90"]),
    ] {
        let traffic = traffic(|step| if step == 0 { calls } else { 0 }, 0);
        let alerts = quota_alerts("crm", &[&daily_quota(used, None)], &traffic);
        assert_eq!(open_kinds(&alerts), expected, "{calls} calls have used {used}");
    }
}

#[test]
fn refusals_raise_alerts_only_above_a_percentage_of_all_calls() {
    for (throttled, expected) in [(1, ""), (2, "refusals"), (6, "many_refusals")] {
        let alerts = resource_alerts("crm", &ResourceHealth::default(), &traffic(|_| 100, throttled));
        assert_eq!(open_kinds(&alerts).concat(), expected, "{throttled} of 100 throttled");
    }
}

/// The calls of the last half minute. Each group is `(consumer, endpoint, failed calls, all calls)`.
fn recent_calls(groups: &[(&str, &str, u64, u64)]) -> RecentCalls {
    let mut recent = RecentCalls::default();
    for &(consumer, endpoint, failed, calls) in groups {
        let rate = FailureRate { calls, failed };
        let counts = CallCounts {
            errors: [(CallError::Failure(FailureCause::Status(503)), failed)].into(),
            half_minute: rate,
            five_minutes: rate,
            latest: rate,
            last_failure: u64::from(failed > 0),
            last_served: if failed < calls { 2 } else { 0 },
            has_failed_last: failed == calls,
        };
        let group =
            CallGroup { consumer: Label::new(consumer).unwrap(), endpoint: Label::new(endpoint).unwrap() };
        recent.total.add(&counts);
        recent.groups.insert(group, counts);
    }
    recent
}

fn alerts_about(calls: RecentCalls) -> Vec<Alert> {
    resource_alerts("crm", &ResourceHealth { calls, ..Default::default() }, &Traffic::default())
}

#[test]
fn many_failures_are_critical_and_a_consumer_that_fails_alone_is_a_warning() {
    const SYNC: (&str, &str, u64, u64) = ("sync", "GET /contacts", 0, 100);
    for (groups, expected) in [
        (&[("sync", "", 20, 100)][..], ""),
        (&[("sync", "", 30, 100)], "calls_fail"),
        (&[("sync", "", 2, 2)], ""),
        (&[("sync", "", 3, 3)], "calls_fail"),
        // A rare error can hit three calls of a few by chance.
        (&[("sync", "", 3, 10)], ""),
        (&[SYNC, ("billing", "", 4, 4)], ""),
        (&[SYNC, ("billing", "", 5, 5)], "consumer_fails billing"),
        (&[SYNC, ("billing", "", 6, 20)], ""),
        (&[SYNC, ("billing", "POST /a", 3, 3), ("billing", "POST /b", 3, 3)], "consumer_fails billing"),
        (&[SYNC, ("sync", "POST /invoices", 8, 8)], "consumer_fails sync"),
        (&[SYNC, ("billing", "", 9, 9), ("mail", "", 9, 9)], "consumer_fails billing, consumer_fails mail"),
        (&[SYNC, ("billing", "", 90, 90)], "calls_fail billing"),
        (&[("sync", "", 100, 100), ("billing", "", 90, 90)], "calls_fail"),
    ] {
        let alerts = alerts_about(recent_calls(groups));
        let described =
            open(&alerts).map(|alert| format!("{} {}", alert.kind, alert.consumer).trim().to_owned());
        assert_eq!(Vec::from_iter(described).join(", "), expected, "{groups:?}");
    }
}

#[test]
fn a_proxys_count_of_vendor_errors_raises_no_alert_if_the_tries_were_repaired() {
    let proxy = proxy_report("a", ProxyUpstream { problem: "VENDOR_ERRORS".into(), ..Default::default() });
    for (failed, calls, expected) in [(0, 20, ""), (1, 1, "calls_fail")] {
        let calls = recent_calls(&[("", "", failed, calls)]);
        let health = ResourceHealth { calls, proxies: vec![&proxy], ..Default::default() };
        assert_eq!(open_kinds(&resource_alerts("crm", &health, &Traffic::default())).concat(), expected);
    }
}

#[test]
fn light_traffic_is_judged_by_its_latest_calls() {
    for (failed, calls, expected) in [(13, 41, "calls_fail"), (4, 41, ""), (3, 3, "calls_fail")] {
        let mut recent = recent_calls(&[("", "", failed, calls)]);
        recent.groups.clear();
        recent.total.half_minute = FailureRate { calls: 1, failed: 1 };
        recent.total.five_minutes = recent.total.half_minute;
        assert_eq!(open_kinds(&alerts_about(recent)).concat(), expected, "{failed} of {calls}");
    }
}

#[test]
fn an_alert_about_failed_calls_lasts_until_a_call_succeeds() {
    for (last_served, expected) in [(0, &["calls_fail", "consumer_fails"][..]), (2, &[])] {
        let mut calls = recent_calls(&[("billing", "", 9, 9)]);
        // The failures are an hour old.
        for counts in calls.groups.values_mut().chain([&mut calls.total]) {
            let CallCounts { latest, last_failure, has_failed_last, .. } = *counts;
            *counts = CallCounts { latest, last_failure, last_served, has_failed_last, ..Default::default() };
        }
        let alerts = alerts_about(calls);
        assert!(alerts.iter().all(|alert| alert.is_fading));
        assert_eq!(Vec::from_iter(alerts.iter().map(|alert| &alert.kind)), expected);
    }
}

#[test]
fn the_dead_letters_of_a_store_that_two_proxies_share_are_counted_once() {
    let alerts = backlog_alerts(DeferredCalls {
        waiting: 5,
        paused: 5,
        failed: 150,
        unknown: 1,
        ..Default::default()
    });
    assert_eq!(open_kinds(&alerts), ["dead_letters", "backlog_paused"]);
    assert!(alerts[0].detail.starts_with("There are 151 dead letters."));
}

#[test]
fn an_alert_advises_reconnecting_only_for_a_revoked_oauth_grant() {
    for (cause, advice) in [
        ("GRANT_REVOKED", "connect it again"),
        ("TOKEN_ENDPOINT_DOWN", "status page"),
        ("OAUTH_APP_REJECTED", "client id"),
        ("OF_A_NEWER_PROXY", "log has the error"),
    ] {
        let detail = &failing_tenant_alerts(cause, 2)[0].detail;
        assert!(detail.contains(advice) && !detail.contains('_'), "{detail}");
        assert_eq!(detail.contains("again"), cause == "GRANT_REVOKED", "{detail}");
    }
}

#[test]
fn a_dead_proxy_raises_no_alert_if_another_proxy_serves_its_resource() {
    let proxies = [
        proxy_report("a", ProxyUpstream { problem: "GONE".into(), ..Default::default() }),
        proxy_report("b", ProxyUpstream::default()),
    ];
    assert_eq!(open_kinds(&proxy_alerts(&proxies[..1], &[])), ["proxy_gone"]);
    assert_eq!(proxy_alerts(&proxies, &[]), []);
}

#[test]
fn the_manual_lists_every_kind_of_alert() {
    let page = include_str!("../../../../../../docs/operating/alerts.md");
    for kind in kind::ALL {
        let name = kind.alert(None, None, String::new(), String::new()).kind;
        assert!(page.contains(&format!("`{name}`")), "{name}");
    }
}

#[test]
fn a_reached_bound_raises_an_alert_that_names_its_setting() {
    let bound = StateBound::ScopeValues(LimitName::new("per-user").unwrap());
    let health = ResourceHealth { reached_bounds: [(bound, 1_200)].into(), ..Default::default() };
    let alerts = resource_alerts("mail", &health, &Traffic::default());
    assert_eq!(open_kinds(&alerts), ["bound_reached"]);
    assert_eq!(alerts[0].summary, "Requests for mail fail at the `max_scope_values` of `per-user`.");
    assert!(
        alerts[0].detail.starts_with("1,200 requests have failed with TOO_MANY_SCOPE_VALUES."),
        "{alerts:?}"
    );

    // A proxy that reports the same cause has an alert already.
    let proxy =
        proxy_report("a", ProxyUpstream { problem: "TOO_MANY_SCOPE_VALUES".into(), ..Default::default() });
    let alerts =
        resource_alerts("crm", &ResourceHealth { proxies: vec![&proxy], ..health }, &Traffic::default());
    assert_eq!(open_kinds(&alerts), ["calls_fail"]);
}

#[test]
fn a_stalled_node_raises_an_alert_unless_it_is_lost() {
    let leader = Member { id: 1, leader: true, reachable: true, ..Default::default() };
    for (reachable, expected) in [(true, "node_stalled"), (false, "node_lost")] {
        let members =
            vec![leader.clone(), Member { id: 2, reachable, is_stalled: true, ..Default::default() }];
        assert_eq!(
            open_kinds(&cluster_alerts(&GetClusterResponse { members, ..Default::default() })),
            [expected]
        );
    }
}

#[test]
fn a_very_slow_disk_raises_an_alert_that_names_its_node() {
    let leader = Member { id: 1, leader: true, reachable: true, ..Default::default() };
    let members = vec![leader, Member { id: 2, reachable: true, disk_is_slow: true, ..Default::default() }];
    let alerts = cluster_alerts(&GetClusterResponse { members, ..Default::default() });
    assert_eq!(open_kinds(&alerts), ["disk_slow"]);
    assert_eq!(alerts[0].summary, "The disk of node 2 is very slow.");
}
