//! Determines the latest time at which a call can have reached the vendor. A window limit counts the call for
//! one period from that time.
//!
//! When the permit is granted, that time is the end of the dispatch tolerance. If the vendor responds sooner,
//! the time moves back to the end of the call. A client that knows when it sent the call can state the time
//! in its release, even if it is after the tolerance.
//!
//! A busy client can exceed the tolerance: it receives a permit in time, computes, and only then sends the
//! call. Such a client also returns permits that became too old to use. After such returns, some calls that
//! end after the tolerance are also counted from their end. That loses some throughput, but less than the
//! vendor's refusals would.
//!
//! [`Limits::note_release`] applies these rules. [`note_reported`] (for any outcome) and [`note_served`] (for
//! a success) affect only windows that open with the first request.

mod waking;
pub(super) mod widening;

use self::{
    waking::Responses,
    widening::{LateConsumers, Lateness, WidenedTolerance},
};
use super::{Counters, Limits, limit::counter_params_of};
use crate::{
    call::ReportedCall,
    encoding::stored_fields,
    model::{CallOutcome, ClusterTime, LogVersion, Nanos, Stamp, is_zero},
    permits::Permit,
};

/// How long a consumer's clients are assumed to send calls late, after a client has returned a permit that
/// was too old to use.
const LATE_FOR: Nanos = Nanos::from_secs(60);

/// A consumer has a score of how late its clients are. Each permit that is returned too old to
/// use adds this constant, and each answered call subtracts 1. Clients count as late only while the score
/// exceeds this constant.
///
/// So a single return, which may be a cancelled call, has no effect. Clients that return less than a tenth of
/// their permits lose no throughput.
const SCORE_PER_LATE_RETURN: u32 = 10;

/// A resource's record of the delays between grants and the arrival of their calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Arrivals {
    late_consumers: LateConsumers,
    /// Before log version 8, the `Lateness::late_at` of all consumers together.
    late_at: Option<ClusterTime>,
    /// Their `Lateness::score`.
    late_calls: u32,
    /// When the vendor has responded to calls that count in a window.
    responses: Option<Responses>,
    /// A wider dispatch tolerance for all consumers.
    widened: Option<WidenedTolerance>,
}

stored_fields!(Arrivals {
    18 => late_at unless Option::is_none;
    24 => late_calls unless is_zero;
    25 => responses unless Option::is_none;
    26 => widened unless Option::is_none;
    27 => late_consumers unless LateConsumers::is_empty;
});

impl Arrivals {
    pub(super) fn has_late_consumers(&self) -> bool {
        !self.late_consumers.is_empty()
    }

    pub(super) fn end_widenings(&mut self) {
        self.widened = None;
        self.late_consumers.end_widenings();
    }
}

impl Limits {
    /// When a permit is released, updates the time at which the limits assume that its call reached the
    /// vendor. Also detects clients that use their permits late. `arrived_within` is the client's upper bound
    /// on the time from the grant to the arrival.
    pub(crate) fn note_release(
        &mut self,
        permit: &Permit,
        outcome: CallOutcome,
        arrived_within: Option<Nanos>,
        log_version: LogVersion,
        now: Stamp,
    ) {
        // Log versions before 3 always count a call from the end of its dispatch tolerance.
        if log_version < LogVersion::CALLS_COUNT_FROM_THEIR_END {
            return;
        }
        let mut widenings = self
            .arrivals
            .widened
            .into_iter()
            .chain(self.arrivals.late_consumers.get(&permit.consumer).widened);
        let is_widened_since = widenings.any(|widened| permit.granted_at < widened.since);
        if outcome == CallOutcome::NotSent && !is_widened_since && self.is_too_old_to_use(permit, now) {
            note_late_return(self, permit, log_version, now);
        }
        if !was_answered(outcome) {
            return;
        }
        // Each answered call lowers the lateness score, but is itself judged by the score before that.
        let latest_arrival = arrived_by(self, permit, arrived_within, log_version, now);
        self.arrivals.late_calls = self.arrivals.late_calls.saturating_sub(1);
        if let Some(lateness) = self.arrivals.late_consumers.get_mut(&permit.consumer) {
            lateness.score = lateness.score.saturating_sub(1);
        }
        if let Some(latest_arrival) = latest_arrival {
            count_debits_from(self, permit, latest_arrival, now);
        }
    }

    /// Whether an unused permit was returned because its client was too slow. A cancelled request also
    /// returns its permit, but does so at once. The threshold is half the dispatch tolerance, because clients
    /// give up on a permit before the tolerance ends.
    pub(crate) fn is_too_old_to_use(&self, permit: &Permit, now: Stamp) -> bool {
        let tolerance = tolerance_of(self, permit);
        !tolerance.is_zero() && now.cluster.since(permit.granted_at).0 > tolerance.0 / 2
    }

    /// Records that the outcome of a call was reported, which tells its counters whether it has reached the
    /// vendor.
    pub(crate) fn note_outcome(&mut self, call: &ReportedCall, now: Stamp) {
        let Some(permit) = call.stored_permit else { return };
        note_reported(self, permit);
        if call.outcome == CallOutcome::Ok {
            note_served(self, permit, call.arrived_within, call.log_version, now);
        }
    }

    /// Counts the permit's call as if it had succeeded at the time `ends`, which may lie in the future.
    pub(crate) fn assume_success(&mut self, permit: &Permit, log_version: LogVersion, ends: Stamp) {
        let arrived_within = None;
        note_served(self, permit, arrived_within, log_version, ends);
        self.note_release(permit, CallOutcome::Ok, arrived_within, log_version, ends);
    }
}

/// Whether the vendor has responded to the call. After a timeout or server error, a proxy or queue may still
/// deliver the request to the vendor.
pub(crate) fn was_answered(outcome: CallOutcome) -> bool {
    matches!(outcome, CallOutcome::Ok | CallOutcome::ClientError | CallOutcome::Throttled)
}

/// Passes the call's latest arrival time to each limit that the permit has debited.
fn count_debits_from(limits: &mut Limits, permit: &Permit, latest_arrival: ClusterTime, now: Stamp) {
    for debited in &permit.debits {
        let Some(limit_index) = limits.position(debited.limit) else { continue };
        let Limits { effective: definition, states, .. } = &mut *limits;
        states[limit_index].note_end(
            counter_params_of(definition, &definition.limits[limit_index]),
            debited,
            latest_arrival,
            now,
        );
    }
}

fn tolerance_of(limits: &Limits, permit: &Permit) -> Nanos {
    limits.effective.dispatch_tolerance + permit.widened_by.unwrap_or_default()
}

/// Raises the score of a consumer that has returned a permit as too old to use.
fn note_late_return(limits: &mut Limits, permit: &Permit, log_version: LogVersion, now: Stamp) {
    let score =
        recent_score(limits, permit, log_version, now).unwrap_or(0).saturating_add(SCORE_PER_LATE_RETURN);
    if log_version >= LogVersion::LATENESS_BY_CONSUMER {
        let lateness = Lateness {
            late_at: Some(now.cluster),
            score,
            ..limits.arrivals.late_consumers.get(&permit.consumer)
        };
        return limits.arrivals.late_consumers.set(&permit.consumer, lateness);
    }
    if log_version >= LogVersion::LATE_CALLS_ESTIMATED_PER_STALE_PERMIT {
        limits.arrivals.late_calls = score;
    }
    limits.arrivals.late_at = Some(now.cluster);
}

/// Records that the outcome of the permit's call was reported. This matters for limits whose window opens
/// with the first request: until the report, they assume that this first call reached the vendor and opened
/// the vendor's window.
fn note_reported(limits: &mut Limits, permit: &Permit) {
    for debited in &permit.debits {
        if let Some(limit_index) = limits.position(debited.limit)
            && limits.effective.limits[limit_index].kind.opens_with_first_request()
            && let Counters::Rate(counters) = &mut limits.states[limit_index].counters
            && let Some(counter) = counters.get_mut(&debited.scope_value)
        {
            counter.note_report(&debited.debit);
        }
    }
}

/// Records that the vendor has served the permit's call. For limits whose window opens with the first
/// request, this proves that the vendor's window has opened by now.
pub(crate) fn note_served(
    limits: &mut Limits,
    permit: &Permit,
    arrived_within: Option<Nanos>,
    log_version: LogVersion,
    now: Stamp,
) {
    let latest_arrival = if log_version >= LogVersion::CALLS_COUNT_FROM_THEIR_END {
        arrived_by(limits, permit, arrived_within, log_version, now)
    } else {
        None
    };
    for debited in &permit.debits {
        let Some(limit_index) = limits.position(debited.limit) else { continue };
        let Limits { effective: definition, states, .. } = &mut *limits;
        let limit = &definition.limits[limit_index];
        if limit.kind.opens_with_first_request()
            && let Counters::Rate(counters) = &mut states[limit_index].counters
            && let Some(counter) = counters.get_mut(&debited.scope_value)
        {
            counter.note_arrival(counter_params_of(definition, limit), &debited.debit, latest_arrival, now);
        }
    }
}

/// Returns the latest time at which a call that ends now can have reached the vendor. Window limits count the
/// call for one period from that time. If this returns `None`, they keep counting it from the end of its
/// dispatch tolerance.
fn arrived_by(
    limits: &Limits,
    permit: &Permit,
    arrived_within: Option<Nanos>,
    log_version: LogVersion,
    now: Stamp,
) -> Option<ClusterTime> {
    let latest_arrival =
        arrived_within.map_or(now.cluster, |within| now.cluster.min(permit.granted_at + within));
    let is_in_time = latest_arrival < permit.granted_at + tolerance_of(limits, permit);
    let is_stated_by_client = arrived_within.is_some();
    // A call that merely ends after the tolerance probably arrived in time, and only its response was slow.
    (is_in_time || is_stated_by_client || is_consumer_late(limits, permit, log_version, now))
        .then_some(latest_arrival)
}

/// Whether the permit's consumer is assumed to send its calls after the dispatch tolerance.
fn is_consumer_late(limits: &Limits, permit: &Permit, log_version: LogVersion, now: Stamp) -> bool {
    // Before log version 6, a single recent return of an old permit made all calls count as late.
    recent_score(limits, permit, log_version, now).is_some_and(|score| {
        log_version < LogVersion::LATE_CALLS_ESTIMATED_PER_STALE_PERMIT || score > SCORE_PER_LATE_RETURN
    })
}

/// The score of the permit's consumer, if it has recently returned an old permit.
fn recent_score(limits: &Limits, permit: &Permit, log_version: LogVersion, now: Stamp) -> Option<u32> {
    let lateness = if log_version >= LogVersion::LATENESS_BY_CONSUMER {
        limits.arrivals.late_consumers.get(&permit.consumer)
    } else {
        Lateness { late_at: limits.arrivals.late_at, score: limits.arrivals.late_calls, widened: None }
    };
    (now.cluster.since(lateness.late_at?) <= LATE_FOR).then_some(lateness.score)
}
