//! Spaces calls evenly, just below the stated rate, after the vendor has refused a burst that was within the
//! stated limit.
//!
//! Sliding counters and small buckets refuse such bursts. Spacing costs a busy fleet almost nothing, but it
//! slows a small batch. And two stray refusals look the same. So spacing ends soon after the traffic that
//! caused it.

use std::collections::BTreeMap;

use tollgate_limiter::{
    CallFailure, CallLabel, CallScope, ClusterTime, FailureKind, LimitUse, Nanos, ReducedRate, Restriction,
};

use crate::{
    GROUPS_MAX, RestrictionChange,
    allowance::{MARGIN, MICROS, micros},
    attempts::{Attempt, Attempts, Evidence, FailedAttempt, RETENTION},
    measurement::{StatedRate, Unit, seconds, stated_rate},
    refusal_burst::{BURST_ATTEMPTS_MAX, RefusalBurst},
};

/// Spacing outlasts the latest grant by one period of the stated limit, and at least by this long.
const LINGER_MIN: Nanos = Nanos::from_secs(10);
/// Without this end, one hiccup would space a job that runs every minute for ever.
const SPACING_MAX: Nanos = Nanos::from_secs(180);

/// Calls that are granted this soon after the decision may have overtaken its log entry, and so do not count
/// as spaced.
const TAKES_EFFECT_WITHIN: Nanos = Nanos::from_millis(200);

/// The shortest wait that most vendors can state, with the node's jitter.
const ROUNDED_WAIT_SECONDS: f64 = 1.1;

/// The groups of calls that are spaced, or recently were.
#[derive(Debug, Default)]
pub struct Spacings(BTreeMap<CallScope, Spacing>);

#[derive(Debug)]
struct Spacing {
    rate: ReducedRate,
    until: ClusterTime,
    /// How long the spacing outlasts a grant.
    linger: Nanos,
    finding: Finding,
}

/// How the vendor has treated the spaced calls.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Finding {
    Unknown,
    Served,
    /// It has refused them too, so bursts were not the cause.
    Refused,
}

impl Spacings {
    /// Takes over the spacing of an earlier leader.
    pub fn adopt(&mut self, calls: CallScope, rate: ReducedRate, until: ClusterTime, now: ClusterTime) {
        self.0.insert(
            calls,
            Spacing { rate, until, linger: until.since(now).max(LINGER_MIN), finding: Finding::Unknown },
        );
    }

    pub fn expire(&mut self, now: ClusterTime) {
        self.0.retain(|_, spacing| now.since(spacing.until) < RETENTION);
    }

    /// Renews the spacing of a granted attempt. A renewal is a log entry, so it must gain a quarter of
    /// `linger`.
    pub fn on_grant(&mut self, granted: &Attempt, now: ClusterTime, changes: &mut Vec<RestrictionChange>) {
        for (calls, spacing) in &mut self.0 {
            let until = (now + spacing.linger).min(spacing.rate.observed.at + SPACING_MAX);
            if now < spacing.until
                && until.since(spacing.until).0 >= spacing.linger.0 / 4
                && granted.is_in(calls)
            {
                spacing.until = until;
                changes.push(spacing.to_change(calls));
            }
        }
    }

    pub fn on_success(&mut self, served: &Attempt) {
        for (calls, spacing) in &mut self.0 {
            if spacing.finding == Finding::Unknown && spacing.was_in_force_for(served) && served.is_in(calls)
            {
                spacing.finding = Finding::Served;
            }
        }
    }

    /// Ends the spacing of the failed attempt if bursts do not explain the refusals. Returns the groups
    /// whose spacing has ended.
    pub fn end_if_refuted(
        &mut self,
        attempts: &Attempts,
        failed: &FailedAttempt,
        changes: &mut Vec<RestrictionChange>,
    ) -> Vec<CallScope> {
        let mut ended = Vec::new();
        for (calls, spacing) in &mut self.0 {
            if failed.now < spacing.until
                && attempts.get(failed.position).is_in(calls)
                && spacing.is_refuted_by(attempts.evidence(calls, failed), failed.failure)
            {
                spacing.finding = Finding::Refused;
                spacing.until = failed.now;
                changes.push(spacing.to_change(calls));
                ended.push(calls.clone());
            }
        }
        ended
    }

    /// Begins to space calls if that would explain the failure. It covers the group if several of its
    /// endpoints were refused, and otherwise the endpoint.
    ///
    /// `is_repeated` means that the group has recently recovered from another burst of refusals.
    pub fn begin(
        &mut self,
        attempts: &Attempts,
        failed: &FailedAttempt,
        is_repeated: bool,
        changes: &mut Vec<RestrictionChange>,
    ) {
        let FailedAttempt { failure, now, .. } = *failed;
        if failure.kind == FailureKind::Error
            || failure.feedback.pace_floor_percent >= 100
            || Unit::suspected(failure, None) != Unit::Rate
        {
            return;
        }
        for calls in [&failure.group, &failed.endpoint] {
            let earlier = self.0.get(calls);
            let may_begin = earlier.map_or(self.0.len() < GROUPS_MAX, |earlier| earlier.may_begin_again(now));
            if !may_begin {
                return;
            }
            // Traffic that has outlasted its spacing needs no further proof.
            let has_just_helped = earlier.is_some_and(|earlier| earlier.finding == Finding::Served);
            let evidence = attempts.evidence(calls, failed);
            if let Some(stated) = stated_rate(failure.limits.iter().filter(|limit| counts_all(limit, calls)))
                && let Some(burst) = RefusalBurst::find(&evidence.attempts, false)
                && (*calls == failed.endpoint || burst.has_several_endpoints())
                && (has_just_helped
                    || is_too_fast(&burst, stated)
                        && (is_repeated || is_typical(&burst, &evidence, failure, stated)))
            {
                let share = MARGIN.max(f64::from(failure.feedback.pace_floor_percent) / 100.0);
                let full = micros(stated.rate);
                let rate = ReducedRate {
                    rate: micros(share * stated.rate),
                    estimate: full,
                    full,
                    observed: burst.observed(now),
                };
                let linger = stated.period.max(LINGER_MIN);
                let until = now + (failure.wait.unwrap_or_default() + linger).min(SPACING_MAX);
                let spacing = Spacing { rate, until, linger, finding: Finding::Unknown };
                changes.push(spacing.to_change(calls));
                self.0.insert(calls.clone(), spacing);
                return;
            }
        }
    }

    /// The earliest time for a probe after the failed attempt. `None` unless its calls are spaced.
    ///
    /// The first probe waits for one gap. If that is refused too, the vendor may count refused calls, so the
    /// next probe waits for a gap for each of them.
    pub fn earliest_probe(&self, attempts: &Attempts, failed: &FailedAttempt) -> Option<ClusterTime> {
        let attempt = attempts.get(failed.position);
        let (calls, spacing) =
            self.0.iter().find(|(calls, spacing)| failed.now < spacing.until && attempt.is_in(calls))?;
        let mut gaps_end_at = failed.now;
        if spacing.was_in_force_for(attempt) {
            let mut refused_cost = 0;
            let recent = attempts.newest_first().filter(|other| other.is_in(calls)).take(BURST_ATTEMPTS_MAX);
            for refused in recent.filter(|other| other.refusal().is_some()) {
                refused_cost += refused.cost;
                gaps_end_at = gaps_end_at.max(refused.granted_at + spacing.time_for(refused_cost));
            }
        }
        Some(gaps_end_at + spacing.time_for(attempt.cost))
    }
}

impl Spacing {
    fn was_in_force_for(&self, attempt: &Attempt) -> bool {
        (self.rate.observed.at + TAKES_EFFECT_WITHIN..self.until).contains(&attempt.granted_at)
    }

    /// Whether the spaced calls have a burst of refusals too, or the vendor turns out to have accepted no
    /// call at all.
    fn is_refuted_by(&self, evidence: Evidence, failure: &CallFailure) -> bool {
        if self.finding == Finding::Unknown && are_all_failed(&evidence) {
            return true;
        }
        let mut spaced = evidence.attempts;
        spaced.retain(|attempt| self.was_in_force_for(attempt));
        // Stated waits keep refusals apart, so fewer suffice.
        RefusalBurst::find(&spaced, failure.wait.is_some()).is_some()
    }

    fn may_begin_again(&self, now: ClusterTime) -> bool {
        self.until <= now && self.finding != Finding::Refused
    }

    fn time_for(&self, cost: u64) -> Nanos {
        Nanos((1e9 * MICROS * cost as f64 / self.rate.rate as f64) as u64)
    }

    fn to_change(&self, calls: &CallScope) -> RestrictionChange {
        RestrictionChange {
            calls: calls.clone(),
            restriction: Restriction::Rate(self.rate),
            until: self.until,
        }
    }
}

/// Whether one counter of the limit counts all of these calls.
fn counts_all(limit: &LimitUse, calls: &CallScope) -> bool {
    limit.labels.iter().all(|label| match label {
        CallLabel::Operation => !calls.operation.is_empty(),
        CallLabel::Consumer => !calls.consumer.is_empty(),
        CallLabel::Subject => !calls.subject.is_empty(),
    })
}

/// Whether the refused calls came faster than the stated rate.
fn is_too_fast(burst: &RefusalBurst, stated: StatedRate) -> bool {
    let cost: u64 = burst.attempts()[1..].iter().map(|attempt| attempt.cost).sum();
    cost as f64 > 1.5 * stated.rate * seconds(burst.end().since(burst.start()))
}

/// Whether one burst of refusals is evidence enough. Random refusals are less dense. A 503, a wait of more
/// than about two gaps, or the lack of any accepted call more often means an outage or a spent window.
fn is_typical(burst: &RefusalBurst, evidence: &Evidence, failure: &CallFailure, stated: StatedRate) -> bool {
    let refused = burst.attempts().iter().filter(|attempt| attempt.refusal().is_some()).count();
    let is_dense = 3 * refused >= 2 * burst.attempts().len();
    let is_brief = failure.wait.is_none_or(|wait| seconds(wait) <= ROUNDED_WAIT_SECONDS + 2.0 / stated.rate);
    failure.kind == FailureKind::Refused && is_dense && is_brief && !are_all_failed(evidence)
}

fn are_all_failed(evidence: &Evidence) -> bool {
    evidence.attempts.iter().all(|attempt| attempt.failure().is_some())
}
