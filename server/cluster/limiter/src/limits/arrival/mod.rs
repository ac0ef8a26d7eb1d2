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
//! [`note_release`] applies these rules. [`note_reported`] (for any outcome) and [`note_served`] (for a
//! success) affect only windows that open with the first request.

pub(super) mod lateness;
pub(crate) mod waking;
pub(crate) mod widening;

use self::lateness::Lateness;
use super::limit::{Counters, counter_params_of};
use crate::{
    Limiter,
    model::{CallOutcome, ClusterTime, LogVersion, Nanos, PermitId, Release, Stamp},
    permits::Permit,
    resource::ResourceState,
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

/// Whether the vendor has responded to the call. After a timeout or server error, a proxy or queue may still
/// deliver the request to the vendor.
pub(crate) fn was_answered(outcome: CallOutcome) -> bool {
    matches!(outcome, CallOutcome::Ok | CallOutcome::ClientError | CallOutcome::Throttled)
}

/// When a permit is released, updates the time at which the limits assume that its call reached the vendor.
/// Also detects clients that use their permits late. `arrived_within` is the client's upper bound on the time
/// from the grant to the arrival.
pub(crate) fn note_release(
    state: &mut ResourceState,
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
    let mut widenings = state.widened.into_iter().chain(state.late_consumers.get(&permit.consumer).widened);
    let is_widened_since = widenings.any(|widened| permit.granted_at < widened.since);
    if outcome == CallOutcome::NotSent && !is_widened_since && is_too_old_to_use(state, permit, now) {
        note_late_return(state, permit, log_version, now);
    }
    if !was_answered(outcome) {
        return;
    }
    // Each answered call lowers the lateness score, but is itself judged by the score before that.
    let latest_arrival = arrived_by(state, permit, arrived_within, log_version, now);
    state.late_calls = state.late_calls.saturating_sub(1);
    if let Some(lateness) = state.late_consumers.get_mut(&permit.consumer) {
        lateness.score = lateness.score.saturating_sub(1);
    }
    if let Some(latest_arrival) = latest_arrival {
        count_debits_from(state, permit, latest_arrival, now);
    }
}

/// Passes the call's latest arrival time to each limit that the permit has debited.
fn count_debits_from(state: &mut ResourceState, permit: &Permit, latest_arrival: ClusterTime, now: Stamp) {
    for debited in &permit.debits {
        let Some(limit_index) = state.position(debited.limit) else { continue };
        let ResourceState { effective: definition, limits, .. } = &mut *state;
        limits[limit_index].note_end(
            counter_params_of(definition, &definition.limits[limit_index]),
            debited,
            latest_arrival,
            now,
        );
    }
}

/// Whether an unused permit was returned because its client was too slow. A cancelled request also returns
/// its permit, but does so at once. The threshold is half the dispatch tolerance, because clients give up on
/// a permit before the tolerance ends.
pub(crate) fn is_too_old_to_use(state: &ResourceState, permit: &Permit, now: Stamp) -> bool {
    let tolerance = tolerance_of(state, permit);
    !tolerance.is_zero() && now.cluster.since(permit.granted_at).0 > tolerance.0 / 2
}

pub(crate) fn tolerance_of(state: &ResourceState, permit: &Permit) -> Nanos {
    state.effective.dispatch_tolerance + permit.widened_by.unwrap_or_default()
}

/// Raises the score of a consumer that has returned a permit as too old to use.
fn note_late_return(state: &mut ResourceState, permit: &Permit, log_version: LogVersion, now: Stamp) {
    let score =
        recent_score(state, permit, log_version, now).unwrap_or(0).saturating_add(SCORE_PER_LATE_RETURN);
    if log_version >= LogVersion::LATENESS_BY_CONSUMER {
        let lateness =
            Lateness { late_at: Some(now.cluster), score, ..state.late_consumers.get(&permit.consumer) };
        return state.late_consumers.set(&permit.consumer, lateness);
    }
    if log_version >= LogVersion::LATE_CALLS_ESTIMATED_PER_STALE_PERMIT {
        state.late_calls = score;
    }
    state.late_at = Some(now.cluster);
}

/// Records that the outcome of the permit's call was reported. This matters for limits whose window opens
/// with the first request: until the report, they assume that this first call reached the vendor and opened
/// the vendor's window.
pub(crate) fn note_reported(state: &mut ResourceState, permit: &Permit) {
    for debited in &permit.debits {
        if let Some(limit_index) = state.position(debited.limit)
            && state.effective.limits[limit_index].kind.opens_with_first_request()
            && let Counters::Rate(counters) = &mut state.limits[limit_index].counters
            && let Some(counter) = counters.get_mut(&debited.scope_value)
        {
            counter.note_report(&debited.debit);
        }
    }
}

/// Records that the vendor has served the permit's call. For limits whose window opens with the first
/// request, this proves that the vendor's window has opened by now.
pub(crate) fn note_served(
    state: &mut ResourceState,
    permit: &Permit,
    arrived_within: Option<Nanos>,
    log_version: LogVersion,
    now: Stamp,
) {
    let latest_arrival = if log_version >= LogVersion::CALLS_COUNT_FROM_THEIR_END {
        arrived_by(state, permit, arrived_within, log_version, now)
    } else {
        None
    };
    for debited in &permit.debits {
        let Some(limit_index) = state.position(debited.limit) else { continue };
        let ResourceState { effective: definition, limits, .. } = &mut *state;
        let limit = &definition.limits[limit_index];
        if limit.kind.opens_with_first_request()
            && let Counters::Rate(counters) = &mut limits[limit_index].counters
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
    state: &ResourceState,
    permit: &Permit,
    arrived_within: Option<Nanos>,
    log_version: LogVersion,
    now: Stamp,
) -> Option<ClusterTime> {
    let latest_arrival =
        arrived_within.map_or(now.cluster, |within| now.cluster.min(permit.granted_at + within));
    let is_in_time = latest_arrival < permit.granted_at + tolerance_of(state, permit);
    let is_stated_by_client = arrived_within.is_some();
    // A call that merely ends after the tolerance probably arrived in time, and only its response was slow.
    (is_in_time || is_stated_by_client || is_consumer_late(state, permit, log_version, now))
        .then_some(latest_arrival)
}

/// Whether the permit's consumer is assumed to send its calls after the dispatch tolerance.
fn is_consumer_late(state: &ResourceState, permit: &Permit, log_version: LogVersion, now: Stamp) -> bool {
    // Before log version 6, a single recent return of an old permit made all calls count as late.
    recent_score(state, permit, log_version, now).is_some_and(|score| {
        log_version < LogVersion::LATE_CALLS_ESTIMATED_PER_STALE_PERMIT || score > SCORE_PER_LATE_RETURN
    })
}

/// The score of the permit's consumer, if it has recently returned an old permit.
fn recent_score(state: &ResourceState, permit: &Permit, log_version: LogVersion, now: Stamp) -> Option<u32> {
    let lateness = if log_version >= LogVersion::LATENESS_BY_CONSUMER {
        state.late_consumers.get(&permit.consumer)
    } else {
        Lateness { late_at: state.late_at, score: state.late_calls, widened: None }
    };
    (now.cluster.since(lateness.late_at?) <= LATE_FOR).then_some(lateness.score)
}

impl Limiter {
    /// Releases a permit now, but makes the limits count its call as if it had succeeded at the time `ends`.
    /// Used by the simulation that estimates how long planned work takes.
    pub(crate) fn release_ahead(&mut self, id: PermitId, ends: Stamp) {
        if let Some(permit) = self.permits.get(id)
            && let Some(state) = self.resources.get_mut(&permit.resource)
        {
            let arrived_within = None;
            note_served(state, permit, arrived_within, self.log_version, ends);
            note_release(state, permit, CallOutcome::Ok, arrived_within, self.log_version, ends);
        }
        // Release with `Unknown`, which leaves the arrival time as it was set above.
        // The release fails only if the permit has already ended, which is harmless.
        let _ = self.release(&Release::with_outcome(id, CallOutcome::Unknown));
    }
}
