//! The life of one alert. Each poll calls `mark_seen` if the alert's condition holds, and then `advance`.
//!
//! ```text
//! Absent ──seen──▶ Pending ──lasts for the kind's delay──▶ Open ──gone for a while──▶ Absent
//!                                  sends Firing                    sends Resolved
//! ```
//!
//! An open alert is sent again if it becomes much worse. A *notice*, such as a finished import, is sent
//! without becoming open.

use std::time::Duration;

use tollgate_proto::v1::Alert;

use super::kind::Kind;

/// An alert ends when its condition has been gone for this long.
const RESOLVE_AFTER: Duration = Duration::from_secs(120);

/// Replaces [`RESOLVE_AFTER`] for an alert that has returned within [`RELAPSE_WITHIN`] of its end.
const RESOLVE_RELAPSE_AFTER: Duration = Duration::from_secs(3_600);
const RELAPSE_WITHIN: Duration = Duration::from_secs(3_600);

/// A pending alert is dropped if its condition disappears for longer than this, or for longer than its kind's
/// delay.
const GAP_MAX: Duration = Duration::from_secs(60);

/// The minimum interval between repeats of a notice, after the first `UNTHROTTLED_NOTICES_MAX` messages.
/// Without it, a tool that submits rows one by one would cause an "import finished" message for each row.
const NOTICE_REPEAT_INTERVAL: Duration = Duration::from_secs(900);
const UNTHROTTLED_NOTICES_MAX: u32 = 3;

/// An open alert is sent again after this time if its number of calls has grown. An alert about failed
/// deferred calls can stay open for weeks, and would otherwise hide new failures.
const REMINDER_AFTER: Duration = Duration::from_secs(86_400);

/// An open alert is sent again when its `affected` count (of tenants, keys or calls) reaches this multiple of
/// its *baseline*, which is the count in its last message.
const GROWTH_FACTOR: u64 = 3;

/// How long `affected` must stay below the baseline before the baseline is lowered. This keeps a fluctuating
/// count from looking like repeated growth.
const LOWER_BASELINE_AFTER: Duration = Duration::from_secs(900);

/// A notice is remembered for this long, because a proxy that is away does not report its imports.
const NOTICE_RETENTION: Duration = Duration::from_secs(7 * 86_400);

/// Whether an alert has begun or ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It has begun.
    Firing,
    /// It has ended.
    Resolved,
}

/// The circumstances in which an alert advances.
pub(super) struct Step {
    pub now: Duration,
    /// Whether the absence of a condition in this poll proves a recovery.
    pub can_resolve: bool,
    /// Whether a more severe alert about the same subject is open, or is being sent.
    pub is_hidden: bool,
}

/// The state of one alert. Its `Duration` fields are moments on the monotonic clock of the polls.
pub(super) struct Tracked {
    pub alert: Alert,
    /// When the condition last held, or was assumed to hold.
    last_seen: Duration,
    state: State,
    /// When the alert was last resolved.
    resolved_at: Option<Duration>,
    /// When the alert was last sent as firing.
    sent_at: Duration,
    /// How often it was sent as firing.
    sent_times: u32,
    /// The part of `alert.calls` that has already been announced. `alert.calls` counts failed deferred calls,
    /// or the calls of a finished import. If it exceeds this number, there is something new to tell.
    sent_calls: u64,
    baseline: Baseline,
}

/// The value of an alert's `affected` count from which growth is measured.
struct Baseline {
    affected: u64,
    /// When the alert's count was last at least this high.
    reached_at: Duration,
}

impl Baseline {
    /// Records the current count. Lowers the baseline once the count has stayed below it for long enough.
    fn update(&mut self, affected: u64, now: Duration) {
        if affected >= self.affected {
            self.reached_at = now;
        } else if now - self.reached_at >= LOWER_BASELINE_AFTER {
            *self = Baseline { affected, reached_at: now };
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Absent,
    Pending { since: Duration },
    // `is_sent` is false if a more severe alert has kept this one from being sent.
    Open { is_sent: bool, resolve_after: Duration },
}

impl Tracked {
    pub(super) fn new(alert: Alert, sent_calls: u64, now: Duration) -> Tracked {
        Tracked {
            alert,
            last_seen: now,
            state: State::Absent,
            resolved_at: None,
            sent_at: now,
            sent_times: 0,
            sent_calls,
            baseline: Baseline { affected: 0, reached_at: now },
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, State::Open { .. })
    }

    fn mark_sent(&mut self, now: Duration) {
        self.sent_at = now;
        self.sent_times = self.sent_times.saturating_add(1);
        self.sent_calls = self.alert.calls;
        self.baseline = Baseline { affected: self.alert.affected, reached_at: now };
    }

    /// Records that the current poll has found this condition: updates the counts from which growth is
    /// measured, and makes an absent alert pending. It sends nothing; `advance` decides that afterwards.
    pub(super) fn mark_seen(&mut self, alert: Alert, now: Duration) {
        // A fading condition is too weak to open an alert, but keeps an open alert from ending.
        if alert.is_fading && !self.is_open() {
            return;
        }
        self.baseline.update(alert.affected, now);
        // Lower `sent_calls` when an import's old results expire, so that new calls still show up as an
        // increase.
        self.sent_calls = self.sent_calls.min(alert.calls);
        if self.should_start_delay(&alert) {
            self.state = State::Pending { since: now };
        }
        self.alert = alert;
        self.last_seen = now;
    }

    /// Whether the newly polled `alert` starts the delay after which it is sent.
    fn should_start_delay(&self, alert: &Alert) -> bool {
        if Kind::of(alert).is_notice() {
            // The delay starts anew whenever the import grows, so that the notice waits until the import is
            // quiet.
            let has_unannounced_calls = alert.calls > self.sent_calls;
            let has_grown_since_last_seen = alert.calls > self.alert.calls;
            has_unannounced_calls && (self.state == State::Absent || has_grown_since_last_seen)
        } else {
            self.state == State::Absent
        }
    }

    /// Moves the alert to its next state. Returns the status that the caller must send, if any.
    pub(super) fn advance(&mut self, Step { now, can_resolve, is_hidden }: Step) -> Option<Status> {
        let status = match self.state {
            State::Absent => None,
            State::Pending { since } => self.advance_pending(since, now, is_hidden),
            State::Open { .. } if !can_resolve => {
                // This poll proves no recovery, so assume that the condition still holds.
                self.last_seen = now;
                None
            }
            State::Open { is_sent, resolve_after } => {
                self.advance_open(is_sent, resolve_after, now, is_hidden)
            }
        };
        if status == Some(Status::Firing) {
            self.mark_sent(now);
        }
        status
    }

    fn advance_pending(&mut self, since: Duration, now: Duration, is_hidden: bool) -> Option<Status> {
        let kind = Kind::of(&self.alert);
        let absent_for = now - self.last_seen;
        // If this poll has found the condition, `mark_seen` has just set `last_seen` to `now`.
        let holds_now = absent_for.is_zero();
        if absent_for > kind.delay.min(GAP_MAX) {
            self.state = State::Absent;
            return None;
        }
        if !holds_now || now - since < kind.delay {
            return None;
        }

        // A notice is sent, but never becomes an open alert.
        if kind.is_notice() {
            if self.is_notice_throttled(now) {
                return None;
            }
            self.state = State::Absent;
            return Some(Status::Firing);
        }

        // An alert that stays open hides the next occurrence, and every outage of the cluster must be sent.
        let stays_open = self.is_within_relapse_period(now) && !kind.is_cluster_outage();
        let resolve_after = if stays_open { RESOLVE_RELAPSE_AFTER } else { RESOLVE_AFTER };
        self.state = State::Open { is_sent: !is_hidden, resolve_after };
        if is_hidden { None } else { Some(Status::Firing) }
    }

    fn advance_open(
        &mut self,
        is_sent: bool,
        resolve_after: Duration,
        now: Duration,
        is_hidden: bool,
    ) -> Option<Status> {
        let absent_for = now - self.last_seen;
        let holds_now = absent_for.is_zero();
        if absent_for >= resolve_after {
            self.state = State::Absent;
            self.resolved_at = Some(now);
            return if is_sent && !is_hidden { Some(Status::Resolved) } else { None };
        }
        if is_hidden || !holds_now {
            return None;
        }

        // Send this alert now that the more severe alert that hid it has ended. Otherwise all would seem to
        // be well.
        if !is_sent && !self.alert.is_fading {
            self.state = State::Open { is_sent: true, resolve_after };
            return Some(Status::Firing);
        }
        if is_sent && self.should_resend(now) { Some(Status::Firing) } else { None }
    }

    fn is_notice_throttled(&self, now: Duration) -> bool {
        self.sent_times >= UNTHROTTLED_NOTICES_MAX && now - self.sent_at < NOTICE_REPEAT_INTERVAL
    }

    /// Whether an open alert has become so much worse since its last message that it is sent again.
    fn should_resend(&self, now: Duration) -> bool {
        let since_message = now - self.sent_at;
        if self.alert.is_fading || since_message < Kind::of(&self.alert).delay {
            return false;
        }
        let has_multiplied = self.alert.affected / GROWTH_FACTOR >= self.baseline.affected.max(1);
        let is_reminder_due = self.alert.calls > self.sent_calls && since_message >= REMINDER_AFTER;
        has_multiplied || is_reminder_due
    }

    /// Whether the entry is still needed. An absent alert is kept to avoid repeating a notice, or to
    /// recognize a relapse.
    pub(super) fn is_remembered(&self, now: Duration) -> bool {
        let is_recent_notice = Kind::of(&self.alert).is_notice() && now - self.last_seen < NOTICE_RETENTION;
        self.state != State::Absent || is_recent_notice || self.is_within_relapse_period(now)
    }

    fn is_within_relapse_period(&self, now: Duration) -> bool {
        self.resolved_at.is_some_and(|resolved_at| now - resolved_at < RELAPSE_WITHIN)
    }
}
