//! Enforces the pauses and the reduced rate of one group of calls, such as all searches with one API key.
//!
//! They have two sources. A *stated wait* comes from the vendor, for example in `Retry-After`. A
//! *restriction* comes from the controller, which runs on the Raft leader and infers from failed calls how to
//! slow down. `mod.rs` stores one `RestrictedScope` per group. It calls `gate` before a permit is
//! granted, and `record_grant` afterwards.

use minicbor::{Decode, Encode};

use crate::{
    health::{Gate, Pace, rates::time_for},
    model::{
        CallScope, ClusterTime, DenialReason, Label, Nanos, PaceCause, PaceStatus, Pause, ProbedPause,
        ReducedRate, Restriction,
    },
};

/// If a grant comes late, the gap to the next grant shrinks by at most this much. It is small, because the
/// vendor may allow no bursts.
const CATCH_UP_MAX: Nanos = Nanos::from_millis(2);
/// Replaces `CATCH_UP_MAX` if calls are less than `FAST_GAP` apart, because network jitter bunches such calls
/// anyway.
const CATCH_UP_MAX_WHEN_FAST: Nanos = Nanos::from_millis(50);
const FAST_GAP: Nanos = Nanos::from_millis(25);

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RestrictedScope {
    #[n(0)]
    wait: Option<StatedWait>,
    /// The controller's pause, during which single test calls (probes) check whether the vendor has
    /// recovered.
    #[n(1)]
    pause: Option<PacedRestriction<ProbedPause>>,
    #[n(2)]
    rate: Option<PacedRestriction<ReducedRate>>,
    /// Until this time, a stated wait delays only the call that received it, unless the vendor says which
    /// calls it concerns.
    #[n(3)]
    own_waits_until: ClusterTime,
}

/// A time in which the vendor wants no calls.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct StatedWait {
    #[n(0)]
    pub until: ClusterTime,
    #[n(1)]
    pub reason: Label,
    /// The gradual return to the full rate after the wait.
    #[n(2)]
    pub ramp: Option<Pace>,
}

/// A restriction that grants one permit at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct PacedRestriction<T> {
    /// The parameters that the controller chose.
    #[n(0)]
    settings: T,
    /// When the next permit can be granted.
    #[n(1)]
    next_at: ClusterTime,
    #[n(2)]
    until: ClusterTime,
}

impl<T> PacedRestriction<T> {
    /// How long until `at`, or until the restriction ends if that is sooner.
    fn wait_for(&self, at: ClusterTime, now: ClusterTime) -> Nanos {
        at.min(self.until).since(now)
    }
}

impl PacedRestriction<ProbedPause> {
    /// How long until a call may be sent as the next probe.
    fn wait_for_probe(&self, is_retry: bool, now: ClusterTime) -> Nanos {
        if is_retry {
            // A retry waits one extra `probe_gap`, because a call that has not failed yet is the better
            // probe.
            self.wait_for(self.next_at + self.settings.probe_gap, now)
        } else if self.settings.is_broken {
            // The endpoint fails while others work. Waiting would not fix it, so only retries are delayed.
            Nanos::ZERO
        } else {
            self.wait_for(self.next_at, now)
        }
    }
}

impl RestrictedScope {
    /// Adds a stated wait, unless a longer wait is in force.
    pub fn impose_wait(&mut self, wait: StatedWait) {
        if self.wait.as_ref().is_none_or(|earlier| earlier.until < wait.until) {
            self.wait = Some(wait);
        }
    }

    /// Applies one of the controller's restrictions until `until`. It replaces any earlier restriction of its
    /// kind.
    pub fn restrict(&mut self, restriction: &Restriction, until: ClusterTime, now: ClusterTime) {
        match restriction {
            Restriction::Pause(settings) => {
                self.pause = Some(PacedRestriction { settings: *settings, next_at: settings.probe_at, until })
            }
            Restriction::Rate(settings) => {
                // The gap after the last grant stays, or each change of the rate would let a call through
                // early.
                let in_force = self.rate.filter(|earlier| now < earlier.until);
                let next_at = in_force.map_or(ClusterTime::default(), |earlier| earlier.next_at);
                self.rate = Some(PacedRestriction { settings: *settings, next_at, until });
            }
            Restriction::OwnWaits => {
                self.own_waits_until = until;
                self.wait = None;
            }
            // Reduced slots are stored with their concurrency limit instead (`limits/reduced_slots.rs`), and
            // a tolerance with its resource.
            Restriction::Slots(_) | Restriction::Tolerance(_) | Restriction::ConsumerTolerance(_) => {}
        }
    }

    /// Ends the controller's restrictions. A stated wait stays.
    pub fn clear_controller_restrictions(&mut self) {
        *self = RestrictedScope { wait: self.wait.take(), ..RestrictedScope::default() };
    }

    /// The controller's restrictions that are in force, each with its end.
    pub fn restrictions(&self, now: ClusterTime) -> impl Iterator<Item = (Restriction, ClusterTime)> {
        let pause = self.pause.map(|pause| (Restriction::Pause(pause.settings), pause.until));
        let rate = self.rate.map(|rate| (Restriction::Rate(rate.settings), rate.until));
        let own_waits = Some((Restriction::OwnWaits, self.own_waits_until));
        [pause, rate, own_waits].into_iter().flatten().filter(move |(_, until)| now < *until)
    }

    /// Whether the stated wait, its ramp and all restrictions have ended.
    pub fn is_over(&self, now: ClusterTime) -> bool {
        let is_waiting = self.wait.as_ref().is_some_and(|wait| now < wait.until);
        !is_waiting && self.ramp(now).is_none() && self.restrictions(now).next().is_none()
    }

    /// Whether a stated wait now delays only the call that received it, instead of the whole group.
    pub fn has_own_waits(&self, now: ClusterTime) -> bool {
        now < self.own_waits_until
    }

    /// The controller's pause, if it is in force.
    pub fn probed_pause(&self, now: ClusterTime) -> Option<ProbedPause> {
        self.pause.filter(|pause| now < pause.until).map(|pause| pause.settings)
    }

    /// Whether the controller has reduced the rate.
    pub fn has_reduced_rate(&self, now: ClusterTime) -> bool {
        self.rate.is_some_and(|rate| now < rate.until)
    }

    /// Whether the calls compete for permits at a reduced rate or in a ramp.
    pub fn is_paced(&self, now: ClusterTime) -> bool {
        self.has_reduced_rate(now) || self.ramp(now).is_some()
    }

    /// Records a grant, which postpones the next permit under the ramp, the pause and the reduced rate.
    pub fn record_grant(&mut self, cost: u64, now: ClusterTime) {
        if let Some(ramp) = self.wait.as_mut().and_then(|wait| wait.ramp.as_mut()) {
            ramp.spend(cost, now);
        }
        if let Some(pause) = &mut self.pause {
            pause.next_at = pause.next_at.max(now + pause.settings.probe_gap);
        }
        if let Some(rate) = &mut self.rate {
            let gap = time_for(cost, rate.settings.rate);
            let catch_up = if gap < FAST_GAP { CATCH_UP_MAX_WHEN_FAST } else { CATCH_UP_MAX };
            // Measure the gap from when this grant was due, so that slightly late grants do not lower the
            // rate.
            let gap_starts_at = rate.next_at.max(now - catch_up);
            rate.next_at = gap_starts_at + gap;
        }
    }

    /// Gives the turn of a call that was never sent to the next call.
    pub fn refund_unsent(&mut self, cost: u64, granted_at: ClusterTime) {
        if let Some(ramp) = self.wait.as_mut().and_then(|wait| wait.ramp.as_mut()) {
            ramp.refund(cost, granted_at);
        }
        if let Some(rate) = &mut self.rate {
            rate.next_at = rate.next_at - time_for(cost, rate.settings.rate);
        }
    }

    /// Whether a call of the group `calls` may be made now.
    pub fn gate(&self, calls: &CallScope, is_retry: bool, now: ClusterTime) -> Gate {
        let mut gate = Gate::Open;
        if let Some(pause) = self.pause(is_retry, now) {
            let opens_in = pause.left;
            let reason = DenialReason::Paused {
                key: calls.key.clone(),
                pause: Box::new(pause),
                calls: group_in_denial(calls),
            };
            gate = Gate::Shut { reason, opens_in };
        }
        if let Some(pace) = self.pace(now).filter(|pace| !pace.next_in.is_zero()) {
            let reason = DenialReason::Paced {
                key: calls.key.clone(),
                pace: Box::new(pace),
                calls: group_in_denial(calls),
            };
            gate = gate.and(Gate::Shut { reason, opens_in: Some(pace.next_in) });
        }
        gate
    }

    /// The stated wait or the wait for the next probe, whichever ends later. `None` if neither holds calls
    /// now.
    pub fn pause(&self, is_retry: bool, now: ClusterTime) -> Option<Pause> {
        let stated_left = self.wait.as_ref().map_or(Nanos::ZERO, |wait| wait.until.since(now));
        if let Some(pause) = &self.pause {
            let left = pause.wait_for_probe(is_retry, now);
            if left > stated_left {
                return Some(Pause { left: Some(left), reason: reason_of(&pause.settings) });
            }
        }
        let wait = self.wait.as_ref().filter(|wait| now < wait.until)?;
        Some(Pause { left: Some(stated_left), reason: wait.reason.clone() })
    }

    /// The reduced rate or the ramp, whichever delays the next call for longer.
    pub fn pace(&self, now: ClusterTime) -> Option<PaceStatus> {
        let ramp = self.ramp(now).and_then(|ramp| ramp.status(now));
        let reduced = self.rate.filter(|rate| now < rate.until).map(|rate| PaceStatus {
            rate: rate.settings.rate.min(rate.settings.full),
            full_rate: rate.settings.full,
            full_in: rate.until.since(now),
            next_in: rate.wait_for(rate.next_at, now),
            cause: Some(PaceCause::Refusals),
            accepted: Some(rate.settings.estimate),
            refusals: Some(rate.settings.observed.as_refusals(now)),
        });
        ramp.into_iter().chain(reduced).max_by_key(|pace| pace.next_in)
    }

    fn ramp(&self, now: ClusterTime) -> Option<&Pace> {
        self.wait.as_ref()?.ramp.as_ref().filter(|ramp| !ramp.is_over(now))
    }
}

/// A denial names its group of calls only if the group is narrower than a key.
fn group_in_denial(calls: &CallScope) -> Option<Box<CallScope>> {
    if calls.is_narrow() { Some(Box::new(calls.clone())) } else { None }
}

/// The reason that users see for a pause by the controller: the failures that caused it.
fn reason_of(pause: &ProbedPause) -> Label {
    let failed = pause.observed.failed;
    let text = if pause.is_broken {
        format!("{failed} tries in a row failed while the vendor served other endpoints, so retries wait")
    } else {
        format!("the vendor refused {failed} tries in a row")
    };
    Label::new(&text).expect("the sentence is a short line of text")
}
