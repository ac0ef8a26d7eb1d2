//! Turns successive polls of a cluster's alert conditions into the events to send. Each alert has its own `Tracked` state.
//!
//! Among the alerts with the same resource and subject, the most severe hides the others. For example, a quota that jumps to
//! 95 % raises both `quota_70` and `quota_90` for the subject `limit daily`, but only `quota_90` is sent.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use tollgate_proto::v1::Alert;

use super::{
    kind::{CLUSTER_DOWN, DISK_FULL, Kind},
    lifecycle::{Status, Step, Tracked},
};

/// The result of asking a cluster for its alerts once.
pub struct Poll {
    /// The conditions that hold now.
    pub alerts: Vec<Alert>,
    /// If false, `alerts` may lack some conditions, so no open alert is resolved.
    pub is_complete: bool,
    /// The time on a monotonic clock, which measures delays.
    pub now: Duration,
    /// The time that the events show.
    pub wall_time: SystemTime,
}

/// A change of an alert, which is sent to the webhook.
#[derive(Clone, Debug)]
pub struct Event {
    /// What has happened to the alert.
    pub status: Status,
    /// The alert, as it was last seen.
    pub alert: Alert,
    /// When that was noticed.
    pub at: SystemTime,
}

/// The alerts that are pending or open, or that have ended lately.
#[derive(Default)]
pub struct Tracker {
    /// The key is the resource and the subject, such as `("hubspot/acme", "limit daily")`.
    subjects: BTreeMap<(String, String), ByKind>,
    /// Whether a complete poll has been observed yet, at a time when the cluster could grant permits.
    has_seen_complete_poll: bool,
}

/// The alerts of one subject, by the rank and name of their kind, starting with the most severe.
type ByKind = BTreeMap<(Reverse<Option<usize>>, String), Tracked>;

impl Tracker {
    /// Records a poll, and returns the events to send.
    pub fn observe(&mut self, poll: Poll) -> Vec<Event> {
        let Poll { alerts, is_complete, now, wall_time } = poll;
        // While the cluster grants nothing, the absence of failed calls does not prove a recovery.
        let grants_nothing = alerts.iter().any(|alert| [CLUSTER_DOWN, DISK_FULL].contains(&Kind::of(alert)));
        let can_resolve = is_complete && !grants_nothing;
        for alert in alerts {
            self.record_condition(alert, now);
        }
        self.has_seen_complete_poll |= can_resolve;

        let mut events = Vec::new();
        for kinds in self.subjects.values_mut() {
            events.extend(advance_subject(kinds, can_resolve, now, wall_time));
            kinds.retain(|_, tracked| tracked.is_remembered(now));
        }
        self.subjects.retain(|_, kinds| !kinds.is_empty());
        // Firing events come first, and the most severe first among them.
        events.sort_by_key(|event| Reverse((event.status == Status::Firing, Kind::of(&event.alert).rank())));
        events
    }

    /// Records that the condition of `alert` holds, and starts tracking the alert if it is new.
    fn record_condition(&mut self, alert: Alert, now: Duration) {
        let kinds = self.subjects.entry((alert.resource.clone(), alert.subject.clone())).or_default();
        // Treat imports that finished before the first complete poll as already announced, so that a restart does not
        // announce them again.
        let sent_calls = if self.has_seen_complete_poll { 0 } else { alert.calls };
        let key = (Reverse(Kind::of(&alert).rank()), alert.kind.clone());
        let tracked = kinds.entry(key).or_insert_with(|| Tracked::new(alert.clone(), sent_calls, now));
        tracked.mark_seen(alert, now);
    }
}

/// Advances the alerts of one subject, and returns the events to send. The most severe alert hides the others.
fn advance_subject(kinds: &mut ByKind, can_resolve: bool, now: Duration, at: SystemTime) -> Vec<Event> {
    let mut events = Vec::new();
    let mut is_hidden = false;
    for tracked in kinds.values_mut() {
        let status = tracked.advance(Step { now, can_resolve, is_hidden });
        events.extend(status.map(|status| Event { status, alert: tracked.alert.clone(), at }));
        is_hidden |= status.is_some() || tracked.is_open();
    }
    events
}
