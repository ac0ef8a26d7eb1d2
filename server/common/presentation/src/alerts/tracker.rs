//! Turns successive polls of a cluster's alert conditions into the events to send. Each alert has its own
//! `Tracked` state.
//!
//! Among the alerts with the same resource and subject, the most severe hides the others. For example, a
//! quota that jumps to 95 % raises both `quota_70` and `quota_90` for the subject `limit daily`, but only
//! `quota_90` is sent.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use tollgate_proto::v1::Alert;

use super::{
    kind::{Kind, RESTARTED},
    lifecycle::{Status, Step, Tracked},
    wording::plural,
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
    /// The time of the first complete poll at which the cluster could grant permits.
    first_complete_poll_at: Option<Duration>,
    /// Whether the notice that closes an earlier sender's alerts has yet to be sent.
    owes_restart_notice: bool,
}

/// The alerts of one subject, by the rank and name of their kind, starting with the most severe.
type ByKind = BTreeMap<(Reverse<Option<usize>>, String), Tracked>;

impl Tracker {
    /// A tracker for a receiver at which an earlier sender may have left alerts open. It closes them with one
    /// notice.
    pub fn after_restart() -> Tracker {
        Tracker { owes_restart_notice: true, ..Tracker::default() }
    }

    /// Whether the events so far leave no alert open at the receiver.
    pub fn is_all_clear(&self) -> bool {
        !self.owes_restart_notice && self.count_open() == 0
    }

    /// Records a poll, and returns the events to send.
    pub fn observe(&mut self, poll: Poll) -> Vec<Event> {
        let Poll { alerts, is_complete, now, wall_time } = poll;
        // While the cluster grants nothing, the absence of failed calls does not prove a recovery.
        let grants_nothing = alerts.iter().any(|alert| Kind::of(alert).is_cluster_outage());
        let can_resolve = is_complete && !grants_nothing;
        for alert in alerts {
            self.record_condition(alert, now);
        }

        let mut events = Vec::new();
        for kinds in self.subjects.values_mut() {
            events.extend(advance_subject(kinds, can_resolve, now, wall_time));
            kinds.retain(|_, tracked| tracked.is_remembered(now));
        }
        self.subjects.retain(|_, kinds| !kinds.is_empty());
        if can_resolve {
            // Delay the notice, so that most conditions that still hold have opened their alerts again.
            let since = *self.first_complete_poll_at.get_or_insert(now);
            if self.owes_restart_notice && now - since >= RESTARTED.delay {
                self.owes_restart_notice = false;
                let alert = restart_notice(self.count_open());
                events.push(Event { status: Status::Firing, alert, at: wall_time });
            }
        }
        // Firing events come first, and the most severe first among them.
        events.sort_by_key(|event| Reverse((event.status == Status::Firing, Kind::of(&event.alert).rank())));
        events
    }

    /// The number of subjects that have an open alert.
    fn count_open(&self) -> u64 {
        self.subjects.values().filter(|kinds| kinds.values().any(Tracked::is_open)).count() as u64
    }

    /// Records that the condition of `alert` holds, and starts tracking the alert if it is new.
    fn record_condition(&mut self, alert: Alert, now: Duration) {
        let kinds = self.subjects.entry((alert.resource.clone(), alert.subject.clone())).or_default();
        // Treat imports that finished before the first complete poll as already announced, so that a restart
        // does not announce them again.
        let sent_calls = if self.first_complete_poll_at.is_some() { 0 } else { alert.calls };
        let key = (Reverse(Kind::of(&alert).rank()), alert.kind.clone());
        let tracked = kinds.entry(key).or_insert_with(|| Tracked::new(alert.clone(), sent_calls, now));
        tracked.mark_seen(alert, now);
    }
}

/// Advances the alerts of one subject, and returns the events to send. The most severe alert hides the
/// others.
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

fn restart_notice(open_count: u64) -> Alert {
    let summary = match open_count {
        0 => "The sender of alerts has started, and no alert is open.".to_owned(),
        count => format!("The sender of alerts has started, and has sent {}.", plural(count, "open alert")),
    };
    let detail =
        "All alerts from before its start are closed. An alert whose condition still holds is sent again.";
    RESTARTED.alert(None, Some("sender"), summary, detail.to_owned())
}
