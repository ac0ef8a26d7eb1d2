//! When a call has arrived at the vendor, at the latest. Windows count it for a period from then.
//!
//! At the grant, that is the end of the dispatch tolerance. A call that the vendor answers sooner cannot arrive later, so it counts from
//! its end.
//!
//! A busy program breaks the tolerance: it receives a permit in time, computes, and only then sends the call. Such a program also returns
//! permits that were too old when it came to them. For a while after that, slow calls of the resource count from their end, too. That
//! costs a part of the rate, but less than the vendor's refusals would.

use super::Limiter;
use crate::{
    log_version::LogVersion,
    model::{Anchor, CallOutcome, LimitKind, Nanos, PermitId, Release, Stamp},
    state::{Counters, Permit, ResourceState, terms_of},
};

/// How long programs count as late after one of them has returned a permit that was too old.
const LATE_FOR: Nanos = Nanos::from_secs(60);

impl Limiter {
    /// For estimates: ends a permit now, and counts its call as if it were released as served at `ends`.
    pub(crate) fn release_ahead(&mut self, id: PermitId, ends: Stamp) {
        if let Some(permit) = self.permits.get(id)
            && let Some(state) = self.resources.get_mut(&permit.resource)
        {
            note_served(state, permit, (self.rules, ends));
            note_release(state, permit, CallOutcome::Ok, (self.rules, ends));
        }
        // A permit that has ended needs no release.
        let _ = self.release(&Release::with(id, CallOutcome::Unknown));
    }
}

/// Whether the vendor has answered the call. After a failure, a proxy or a queue may still be about to deliver it.
pub(super) fn was_answered(outcome: CallOutcome) -> bool {
    matches!(outcome, CallOutcome::Ok | CallOutcome::ClientError | CallOutcome::Throttled)
}

/// Notes what the release of a permit says about the arrival of its call, and of other calls.
pub(super) fn note_release(
    state: &mut ResourceState,
    permit: &Permit,
    outcome: CallOutcome,
    (rules, now): (LogVersion, Stamp),
) {
    if rules < LogVersion::CALLS_COUNT_FROM_THEIR_END {
        return;
    }
    // The permit of a cancelled request comes back at once. A client's time for a permit ends a little before the tolerance.
    let tolerance = state.definition.dispatch_tolerance;
    let was_too_old = !tolerance.is_zero() && now.cluster.since(permit.granted_at).0 > tolerance.0 / 2;
    if outcome == CallOutcome::NotSent && was_too_old {
        state.late_at = Some(now.cluster);
    }
    if !was_answered(outcome) || !counts_from_its_end(state, permit, now) {
        return;
    }
    for debited in &permit.debits {
        let Some(at) = state.position(debited.limit) else { continue };
        let ResourceState { definition, limits, .. } = &mut *state;
        limits[at].note_end(terms_of(definition, &definition.limits[at]), debited, now);
    }
}

/// The vendor has served the call of the permit: windows that open with a request have opened by then.
pub(super) fn note_served(state: &mut ResourceState, permit: &Permit, (rules, now): (LogVersion, Stamp)) {
    let from_its_end =
        rules >= LogVersion::CALLS_COUNT_FROM_THEIR_END && counts_from_its_end(state, permit, now);
    for debited in &permit.debits {
        let Some(at) = state.position(debited.limit) else { continue };
        let ResourceState { definition, limits, .. } = &mut *state;
        let limit = &definition.limits[at];
        let opens_with_a_request = matches!(
            &limit.kind,
            LimitKind::FixedWindow(window) if window.anchor == Anchor::FirstRequest
        );
        if opens_with_a_request
            && let Counters::Rate(counters) = &mut limits[at].counters
            && let Some(counter) = counters.get_mut(&debited.scope_value)
        {
            counter.note_arrival(terms_of(definition, limit), &debited.debit, from_its_end.then_some(now));
        }
    }
}

/// Whether a call that ends now counts from now, and not from the end of its tolerance.
fn counts_from_its_end(state: &ResourceState, permit: &Permit, now: Stamp) -> bool {
    let programs_are_late = state.late_at.is_some_and(|at| now.cluster.since(at) <= LATE_FOR);
    programs_are_late || now.cluster < permit.granted_at + state.definition.dispatch_tolerance
}
