//! How the health records reacted to failed calls before log version 6. Nodes need this code only to replay
//! old Raft log entries and to upgrade their state, so its behaviour must not change.
//!
//! Before version 4, a refusal halves the rate of grants. Versions 4 and 5 follow the
//! rate that the vendor accepts instead, with the other algorithms of this folder.
//!
//! An `action` is a call's endpoint or operation. `last_granted` is the id of the newest permit: ids rise, so
//! it separates the calls granted so far from later calls.

use super::{
    failing_actions::{self, FailingActions},
    load::RecentCalls,
    load_shedding::LoadShedding,
    pacer::{Refusal, RefusalWait},
};
use crate::{
    health::{
        Conditions, Pace,
        conditions::{EndedCall, condition::Condition},
        rates::{Rates, share},
    },
    model::{ClusterTime, Label, LogVersion, Nanos, PaceCause, PermitId, Resource},
};

/// A refusal that is reported without a permit id cannot be ordered among the grants. It counts only if this
/// much time has passed since the last counted refusal.
const UNORDERED_REFUSALS_APART: Nanos = Nanos::from_secs(1);

impl Conditions {
    /// Records the outcome for the call's operation or endpoint, under the log versions that track them here.
    pub(crate) fn track_failing_action(&mut self, call: EndedCall, version: LogVersion) {
        if (LogVersion::CIRCUIT_TOLERATES_ONE_FAILING_ENDPOINT..LogVersion::CONTROLLER_RESTRICTS)
            .contains(&version)
        {
            self.failing_actions.note(call.action, call.outcome, call.is_retry);
        }
    }

    /// The factor for a breaker's `consecutive_failures`. An endpoint that fails alone needs more failures to
    /// open the circuit.
    pub(crate) fn threshold_factor(&self, action: &Label) -> u32 {
        if self.failing_actions.fails_alone(action) { failing_actions::PATIENCE } else { 1 }
    }

    /// Records a 503 that names no time to wait, and returns whether it is a refusal.
    pub(crate) fn note_unavailable(&mut self, last_granted: PermitId, now: ClusterTime) -> bool {
        LoadShedding::note_failure(&mut self.load_shedding, last_granted, now)
    }

    /// Records a success. Successes between 503s show that the vendor is throttling, and is not down.
    pub(crate) fn note_served(&mut self, permit: Option<PermitId>, now: ClusterTime) {
        LoadShedding::note_success(&mut self.load_shedding, permit, now);
    }

    /// Whether the vendor keeps failing the calls of this operation or endpoint, while it serves another.
    pub(crate) fn is_broken(&self, action: &Label) -> bool {
        self.failing_actions.is_broken(action)
    }

    /// The recent calls of the key. A key without an entry has had none.
    pub(crate) fn load(&self, key: &Label) -> RecentCalls {
        self.by_key.get(key).map(|(_, condition)| condition.load.clone()).unwrap_or_default()
    }

    /// Handles a refusal that applies to all calls with this key, before log version 6. Returns the end of
    /// the pause if a pause starts or gets longer. Versions before 4 only halve the rate here.
    pub(crate) fn record_refusal(
        &mut self,
        resource: &Resource,
        key: &Label,
        refusal: Refusal,
        version: LogVersion,
        last_granted_and_now: (PermitId, ClusterTime),
    ) -> Option<ClusterTime> {
        let condition = self.condition_mut(key);
        let rates = Rates::of_key(resource, key, version);
        if version >= LogVersion::SLOWDOWN_TO_ACCEPTED_RATE {
            return condition.back_off(rates, refusal, last_granted_and_now);
        }
        let has_retry_time = refusal.wait != RefusalWait::Unstated;
        condition.halve(rates, refusal.permit, has_retry_time, last_granted_and_now);
        None
    }

    /// Upgrades the state to log version 6, by dropping what older versions inferred from failed calls.
    /// Circuits and ramps stay.
    ///
    /// `lowered_after` is reset too. Older versions also set it when they lowered the rate, but version 6
    /// would read it as an operator's resume, and would ignore the waits that the vendor requests in its
    /// responses to earlier calls.
    pub(crate) fn drop_legacy_restrictions(&mut self) {
        self.load_shedding = None;
        self.failing_actions = FailingActions::default();
        for (_, condition) in self.by_key.iter_mut() {
            let is_ramp = |pace: &Pace| matches!(pace.cause(), Some(PaceCause::Pause | PaceCause::Outage));
            *condition = Condition {
                circuit: std::mem::take(&mut condition.circuit),
                pace: condition.pace.take().filter(is_ramp),
                throughput: condition.throughput,
                ..Condition::default()
            };
        }
    }
}

impl Condition {
    /// Counts a grant in the state that only log versions 4 and 5 keep.
    pub(crate) fn record_legacy_grant(
        &mut self,
        permit: PermitId,
        cost: u64,
        window: impl FnOnce() -> Nanos,
        version: LogVersion,
        now: ClusterTime,
    ) {
        if (LogVersion::SLOWDOWN_TO_ACCEPTED_RATE..LogVersion::CONTROLLER_RESTRICTS).contains(&version) {
            self.load.record_grant(cost, window, now);
        }
        if let Some(backoff) = &mut self.backoff {
            backoff.record_grant(permit, now);
        }
        if let Some(pacer) = &mut self.pacer {
            pacer.record_grant(permit, cost, now);
        }
    }

    /// Handles a vendor's refusal in the way that log versions before
    /// [`LogVersion::SLOWDOWN_TO_ACCEPTED_RATE`] did. Halves the rate of grants if the vendor gave no retry
    /// time, or if it also refused a call within the last `pace_recovery`.
    ///
    /// Returns `false` if the refusal is ignored because its permit was granted before the last refusal that
    /// counted.
    pub fn halve(
        &mut self,
        rates: Rates,
        permit: Option<PermitId>,
        has_retry_time: bool,
        (last_granted, now): (PermitId, ClusterTime),
    ) -> bool {
        let since_last_refusal = self.refused.map(|last| now.since(last));
        let counts = match permit {
            // `lowered_after` is the newest permit at the time of the last counted refusal, or of an
            // operator's resume.
            Some(permit) => permit.0 > self.lowered_after,
            None => since_last_refusal.is_none_or(|ago| ago >= UNORDERED_REFUSALS_APART),
        };
        if counts {
            self.refused = Some(now);
            self.lowered_after = last_granted.0;
            let is_repeated = since_last_refusal.is_some_and(|ago| ago < rates.rules.pace_recovery);
            if is_repeated || !has_retry_time {
                self.halve_rate(rates, now);
            }
        }
        counts
    }

    /// Halves the current rate of grants, and lets it rise back to the full rate.
    fn halve_rate(&mut self, rates: Rates, now: ClusterTime) {
        let rules = rates.rules;
        let Some(full) = self.full_rate(rates, now) else { return };
        let pace = self.pace.take().filter(|pace| !pace.is_over(now));
        let measured = self.throughput.rate_since_traffic_began(now);
        let full = full.max(measured);
        let reduced_rate = pace.as_ref().map(|pace| pace.rate(now));
        let rate = match reduced_rate {
            Some(reduced_rate) => reduced_rate,
            None if measured > 0 => measured,
            None => full,
        };

        // Halve the rate, but stay above the configured minimum, and never raise a rate that is already
        // reduced. The further the rate falls, the longer it takes to recover.
        let floor = share(full, rules.pace_floor_percent);
        let from = (rate / 2).max(floor).min(reduced_rate.unwrap_or(full));
        let recovery = u128::from(rules.pace_recovery.0) * u128::from(full - from) / u128::from(full);
        // The cast is safe: `recovery` is at most `pace_recovery`.
        let lowered = Pace::rising(now, from, full, Nanos(recovery as u64)).because(PaceCause::Refusals);
        self.pace = Some(match pace {
            Some(pace) => lowered.replacing(&pace, now),
            None => lowered,
        });
    }
}
