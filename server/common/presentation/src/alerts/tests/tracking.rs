//! When an alert fires, is sent again, and resolves.

use tollgate_proto::v1::Import;

use super::*;

const NO_EVENTS: [&str; 0] = [];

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

/// The alerts for a daily quota of 10,000.
fn alerts_at_quota_usage(used: u64) -> Vec<Alert> {
    quota_alerts("crm", &[&daily_quota(used, None)], &Traffic::default())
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
