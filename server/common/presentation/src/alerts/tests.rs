//! Tests which conditions raise alerts, when alerts fire and resolve, and how their messages are formatted.

use std::time::{Duration, SystemTime};

use tollgate_model::{CallCounts, CallError, CallGroup, FailureCause, FailureRate, Label, RecentCalls};
use tollgate_proto::v1::{
    ConsumerHistory, DeferredCalls, GetHistoryResponse, Import, ProxyOverview, ProxyUpstream, ResourceHistory,
};

use super::*;

const NO_EVENTS: [&str; 0] = [];
const DAY: Duration = Duration::from_secs(86_400);

const POLL_INTERVAL_SECS: u64 = 5;

/// Polls a tracker with a simulated clock.
#[derive(Default)]
struct Poller {
    tracker: Tracker,
    now: Duration,
    is_cluster_unreachable: bool,
}

impl Poller {
    /// Polls while the conditions stay the same, and returns the events.
    fn poll_for_secs(&mut self, seconds: u64, alerts: &[Alert]) -> Vec<String> {
        self.poll_changing_for_secs(seconds, |_| alerts.to_vec())
    }

    /// Polls, and returns the events. `alerts_at` gives the conditions at each poll, by its number.
    fn poll_changing_for_secs(&mut self, seconds: u64, alerts_at: impl Fn(u64) -> Vec<Alert>) -> Vec<String> {
        let is_complete = !self.is_cluster_unreachable;
        let mut events = Vec::new();
        for step in 0..seconds / POLL_INTERVAL_SECS {
            self.now += Duration::from_secs(POLL_INTERVAL_SECS);
            let poll = Poll {
                alerts: alerts_at(step),
                is_complete,
                now: self.now,
                wall_time: SystemTime::UNIX_EPOCH,
            };
            for event in self.tracker.observe(poll) {
                events.push(format!("{:?} {}", event.status, event.alert.kind));
            }
        }
        events
    }
}

fn daily_quota(used: u64, resets_in: Option<Duration>) -> Quota {
    Quota {
        limit: "daily".into(),
        key: String::new(),
        is_fullest: false,
        used_by_others: 0,
        heaviest: None,
        used,
        amount: 10_000,
        period: DAY,
        resets_in,
    }
}

/// The alerts for a daily quota of 10,000.
fn alerts_at_quota_usage(used: u64) -> Vec<Alert> {
    quota_alerts("crm", &[&daily_quota(used, None)], &Traffic::default())
}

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

fn open_kinds(alerts: &[Alert]) -> Vec<&str> {
    open(alerts).map(|alert| &*alert.kind).collect()
}

/// The alerts for two proxies that share a store with these deferred calls.
fn backlog_alerts(deferred: DeferredCalls) -> Vec<Alert> {
    let upstream = ProxyUpstream { resource: "crm".into(), deferred: Some(deferred), ..Default::default() };
    let proxy = ProxyOverview { upstream: Some(upstream), ..Default::default() };
    proxy_alerts(&[proxy.clone(), proxy], &[])
}

#[test]
fn a_quota_alert_fires_once_per_usage_threshold_and_resolves_when_the_quota_resets() {
    let mut poller = Poller::default();
    assert_eq!(poller.poll_for_secs(600, &alerts_at_quota_usage(6_999)), NO_EVENTS);

    // The use hovers around 70 %.
    assert_eq!(
        poller.poll_changing_for_secs(6_000, |step| alerts_at_quota_usage(if step % 100 < 3 {
            7_001
        } else {
            6_600
        })),
        ["Firing quota_70"]
    );
    assert_eq!(poller.poll_for_secs(60, &alerts_at_quota_usage(9_000)), ["Firing quota_90"]);
    assert_eq!(poller.poll_for_secs(60, &alerts_at_quota_usage(10_000)), ["Firing quota_used_up"]);
    assert_eq!(poller.poll_for_secs(600, &alerts_at_quota_usage(0)), ["Resolved quota_used_up"]);
}

#[test]
fn an_exhausted_quota_alert_suppresses_lower_threshold_alerts_until_it_is_resolved() {
    let mut poller = Poller::default();
    assert_eq!(poller.poll_for_secs(60, &alerts_at_quota_usage(10_000)), ["Firing quota_used_up"]);
    assert_eq!(
        poller.poll_for_secs(600, &alerts_at_quota_usage(9_200)),
        ["Resolved quota_used_up", "Firing quota_90"]
    );
}

#[test]
fn a_flapping_condition_does_not_fire_a_new_alert_each_time_it_recurs() {
    let paused = resource_alerts(
        "crm",
        &ResourceHealth { is_stopped: true, is_paused: true, ..Default::default() },
        &Traffic::default(),
    );

    // The condition holds for `steps` polls, is gone for as many, and so on.
    let events_when_flapping_every = |steps: u64| {
        Poller::default().poll_changing_for_secs(20_000, |step| {
            if (step / steps).is_multiple_of(2) { paused.clone() } else { Vec::new() }
        })
    };
    assert_eq!(events_when_flapping_every(1), ["Firing stopped"]);
    assert_eq!(events_when_flapping_every(20), ["Firing stopped"]);

    // A gap of 10 minutes resolves the alert once. After the alert has fired again, only a gap of an hour
    // resolves it.
    assert_eq!(events_when_flapping_every(120), ["Firing stopped", "Resolved stopped", "Firing stopped"]);

    // A condition that lasts for only two polls never fires.
    assert_eq!(
        Poller::default().poll_changing_for_secs(600, |step| if step < 2 {
            paused.clone()
        } else {
            Vec::new()
        }),
        NO_EVENTS
    );
}

#[test]
fn every_outage_of_the_cluster_is_sent_after_two_healthy_minutes() {
    for outage in [kind::CLUSTER_DOWN, kind::DISK_FULL] {
        let alerts = [outage.alert(None, None, String::new(), String::new())];
        let name = &alerts[0].kind;
        let mut poller = Poller::default();
        for _ in 0..3 {
            assert_eq!(poller.poll_for_secs(30, &alerts), [format!("Firing {name}")]);
            assert_eq!(poller.poll_for_secs(120, &[]), [format!("Resolved {name}")]);
        }
    }
}

#[test]
fn a_restarted_sender_closes_earlier_alerts_once_the_cluster_answers() {
    let mut poller = Poller { tracker: Tracker::after_restart(), ..Poller::default() };
    assert!(!poller.tracker.is_all_clear());
    let down = [cluster_down_alert(DownCause::Unavailable)];
    assert_eq!(poller.poll_for_secs(600, &down), ["Firing cluster_down"]);
    assert_eq!(poller.poll_for_secs(90, &[]), ["Firing restarted"]);
    assert!(!poller.tracker.is_all_clear());
    assert_eq!(poller.poll_for_secs(600, &[]), ["Resolved cluster_down"]);
    assert!(poller.tracker.is_all_clear());
}

#[test]
fn a_teams_card_has_the_fields_of_microsofts_example() {
    let at = SystemTime::UNIX_EPOCH;
    let body = message(&[Event { status: Status::Firing, alert: test_alert(), at }], Format::Teams, at);
    let attachment = &body["attachments"][0];
    assert!(attachment.get("contentUrl").unwrap().is_null());
    assert_eq!(attachment["content"]["$schema"], "http://adaptivecards.io/schemas/adaptive-card.json");
}

#[test]
fn open_alerts_are_not_resolved_while_the_cluster_is_unreachable() {
    let mut poller = Poller::default();
    poller.poll_for_secs(60, &alerts_at_quota_usage(7_000));

    poller.is_cluster_unreachable = true;
    assert_eq!(
        poller.poll_for_secs(600, &[cluster_down_alert(DownCause::Unavailable)]),
        ["Firing cluster_down"]
    );

    poller.is_cluster_unreachable = false;
    assert_eq!(poller.poll_for_secs(600, &alerts_at_quota_usage(7_000)), ["Resolved cluster_down"]);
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
fn new_dead_letters_are_reported_once_a_day() {
    let mut poller = Poller::default();
    let dead_letter_alerts = |failed| backlog_alerts(DeferredCalls { failed, ..Default::default() });
    assert_eq!(poller.poll_for_secs(200_000, &dead_letter_alerts(20)), ["Firing dead_letters"]);
    assert_eq!(
        poller.poll_changing_for_secs(80_000, |step| dead_letter_alerts(21 + step / 1_000)),
        ["Firing dead_letters"]
    );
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
fn a_finished_import_is_reported_only_if_it_finished_after_the_first_poll() {
    let import_alerts = |waiting, succeeded| {
        let imports =
            vec![Import { consumer: "import/leads".into(), waiting, succeeded, ..Default::default() }];
        backlog_alerts(DeferredCalls { imports, ..Default::default() })
    };
    let finished_with = |succeeded| import_alerts(0, succeeded);
    let still_running = import_alerts(9, 30);

    let mut poller = Poller::default();
    assert_eq!(
        poller.poll_for_secs(60, &finished_with(20)),
        NO_EVENTS,
        "the import finished before the first poll"
    );
    assert_eq!(poller.poll_for_secs(60, &still_running), NO_EVENTS, "the import is running again");
    assert_eq!(poller.poll_for_secs(60, &finished_with(39)), ["Firing import_finished"]);
    assert_eq!(poller.poll_for_secs(3_600, &[]), NO_EVENTS, "the proxy is down");
    assert_eq!(poller.poll_for_secs(60, &finished_with(39)), NO_EVENTS, "the proxy is back");
    assert_eq!(poller.poll_for_secs(60, &finished_with(19)), NO_EVENTS, "old results have expired");

    // One more call finishes every 30 s. After three messages in all, the next must wait for 900 s.
    assert_eq!(
        poller.poll_changing_for_secs(890, |step| finished_with(20 + step / 6)),
        ["Firing import_finished"; 2]
    );
}

#[test]
fn chat_mentions_in_a_consumer_name_are_escaped_in_an_alert_message() {
    let used =
        Quota { heaviest: Some(("<!channel> @here & `co`".to_owned(), 7_000)), ..daily_quota(7_000, None) };
    let alerts = quota_alerts("crm", &[&used], &Traffic::default());
    let event = Event { status: Status::Firing, alert: alerts[0].clone(), at: SystemTime::UNIX_EPOCH };
    let body = message(&vec![event; 1_000], Format::Standard, SystemTime::UNIX_EPOCH + DAY);
    let text = body["text"].as_str().unwrap();
    assert!(
        text.starts_with(
            "Warning (at 1970-01-01T00:00:00Z): The quota `daily` of crm is 70 % used.\n7,000 of 10,000"
        ),
        "{text}"
    );
    assert!(
        text.contains("The heaviest consumer is `‹!channel› @\u{200b}here &amp; 'co'` (100 %).")
            && text.len() < 4_000
    );
    assert!(!body.to_string().contains("<!"));
    assert_eq!(body["alerts"].as_array().unwrap().len(), 1_000);
}

fn proxy_report(address: &str, upstream: ProxyUpstream) -> ProxyOverview {
    let upstream = Some(ProxyUpstream { resource: "crm".into(), ..upstream });
    ProxyOverview { address: address.into(), upstream, ..Default::default() }
}

fn failing_tenant_alerts(cause: &str, count: u64) -> Vec<Alert> {
    let failing_tenants_by_cause = [(cause.to_owned(), count)].into();
    let proxy = proxy_report(
        "a",
        ProxyUpstream { failing_tenant_count: count, failing_tenants_by_cause, ..Default::default() },
    );
    resource_alerts(
        "crm/*",
        &ResourceHealth { proxies: vec![&proxy], ..Default::default() },
        &Traffic::default(),
    )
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
fn an_alert_is_sent_again_when_its_count_triples_but_not_when_it_fluctuates() {
    let mut poller = Poller::default();
    // A drop to 1 tenant makes the return to 20 count as growth only if the drop has lasted for 900 s.
    for (seconds, tenants, messages) in
        [(60, 1, 1), (60, 2, 0), (60, 20, 1), (300, 1, 0), (60, 20, 0), (1_000, 1, 0), (60, 20, 1)]
    {
        assert_eq!(
            poller.poll_for_secs(seconds, &failing_tenant_alerts("GRANT_REVOKED", tenants)).len(),
            messages
        );
    }
}

#[test]
fn an_alert_for_failing_proxy_calls_is_resolved_only_by_a_successful_call() {
    let mut poller = Poller::default();
    for (problem, awaits_success, events) in
        [("TOKEN_REJECTED", true, "Firing calls_fail"), ("", true, ""), ("", false, "Resolved calls_fail")]
    {
        let proxy = proxy_report(
            "a",
            ProxyUpstream { problem: problem.into(), awaits_success, ..Default::default() },
        );
        let health = ResourceHealth { proxies: vec![&proxy], ..Default::default() };
        assert_eq!(
            poller.poll_for_secs(600, &resource_alerts("crm", &health, &Traffic::default())).concat(),
            events
        );
    }
}

#[test]
fn open_alerts_are_not_resolved_while_the_cluster_is_out_of_disk_space() {
    let mut poller = Poller::default();
    poller.poll_for_secs(60, &failing_tenant_alerts("GRANT_REVOKED", 1));
    let full = kind::DISK_FULL.alert(None, Some("disks"), String::new(), String::new());
    assert_eq!(poller.poll_for_secs(600, &[full]), ["Firing disk_full"]);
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
fn a_chat_message_fits_the_size_limit_of_its_service_without_truncating_an_alert() {
    let now = SystemTime::UNIX_EPOCH;
    let alert = Alert { detail: "é".repeat(300) + ".", ..test_alert() };
    let events = vec![Event { status: Status::Firing, alert, at: now }; 30];
    for (format, pointer, bytes_max) in [
        (Format::GoogleChat, "/text", 4_096),
        (Format::Discord, "/content", 2_000),
        (Format::Teams, "/attachments/0/content/body/1/text", 4_096),
    ] {
        let body = message(&events[..format.count_events_that_fit(&events, now)], format, now);
        let text = body.pointer(pointer).unwrap().as_str().unwrap();
        assert!(text.len() <= bytes_max);
        assert!(text.ends_with("é."), "the last alert was cut off");
        assert!(body.to_string().len() < 25_000);
        assert_eq!(body.get("alerts").is_none(), format == Format::GoogleChat);
    }
}

#[test]
fn the_manual_lists_every_kind_of_alert() {
    let page = include_str!("../../../../../docs/operating/alerts.md");
    for kind in kind::ALL {
        let name = kind.alert(None, None, String::new(), String::new()).kind;
        assert!(page.contains(&format!("`{name}`")), "{name}");
    }
}
