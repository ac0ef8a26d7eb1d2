//! Learns from the outcome of a call, and from the vendor's response.
//!
//! Releases and reports both end here. For example, a 429 with `Retry-After: 30` is passed to the circuit
//! breakers (`circuits.rs`), pauses similar calls for 30 seconds (`stated_wait.rs`), and becomes an event for
//! the leader's controller (`call_events.rs`). Each rule has its file, and `learn_from` calls them in order.

pub(super) mod call_events;
pub(super) mod circuits;
pub(super) mod failure_scope;
pub(super) mod spent_quota;
mod stated_wait;
pub(super) mod vendor_block;

use super::{Health, replay};
use crate::{
    apply::Events,
    call::ReportedCall,
    limits::Limits,
    model::{CallOutcome, LogVersion, PermitId, Retries, Stamp},
    permits::OpenCalls,
};

/// The effects of a call's outcome on its permit.
pub(crate) struct Verdict {
    /// Whether the client may retry the call.
    pub retries: Retries,
    /// The vendor has refused the call, and that was not reported before.
    pub is_new_refusal: bool,
}

impl Health {
    /// Applies the outcome of a call. The vendor's response may also block limits, or correct their figures.
    pub(crate) fn on_outcome(
        &mut self,
        limits: &mut Limits,
        open_calls: OpenCalls,
        call: &ReportedCall,
        events: &mut Events,
        now: Stamp,
    ) -> Verdict {
        let retries = self.allow_retry(call, now);
        let is_key_removed = !call.key.is_empty() && !limits.definition().keys.contains(call.key);
        let is_new_refusal = if is_key_removed {
            false
        } else if call.log_version < LogVersion::CONTROLLER_RESTRICTS {
            // In these log versions, the limiter itself inferred pauses and reduced rates from failures.
            replay::feedback::apply_feedback(self, limits, open_calls, call, events, now)
        } else {
            self.learn_from(limits, open_calls, call, events, now);
            call.outcome == CallOutcome::Throttled && !call.was_reported
        };
        events.call_events.extend(call_events::ended(self, limits, call, now));
        Verdict { retries, is_new_refusal }
    }

    /// Remembers that the permit's call was refused or has failed. Returns whether that may have been
    /// reported before.
    pub(crate) fn on_failure(&mut self, permit: PermitId) -> bool {
        self.conditions.check_duplicate_and_record_failure(permit)
    }

    fn learn_from(
        &mut self,
        limits: &mut Limits,
        open_calls: OpenCalls,
        call: &ReportedCall,
        events: &mut Events,
        now: Stamp,
    ) {
        let is_retry = self.record_attempt(call, now);
        // An outcome can be reported more than once, but counts only the first time.
        if !call.was_reported {
            events
                .circuit_changes
                .extend(circuits::record_outcome(self, limits, open_calls, call, is_retry, now));
        }
        if let Some(answer) = call.answer {
            stated_wait::apply(self, limits, call, answer, is_retry, now);
            limits.adopt_figures(call, answer, now);
            spent_quota::apply(self, limits, call, answer, now);
        }
        // A probe is a call that tests whether programs outside Tollgate still exhaust a limit. This must
        // follow the vendor's figures.
        limits.end_probe(call, now);
    }

    /// Records the outcome of this attempt of a call. Returns whether to treat it as a retry that has failed
    /// too.
    fn record_attempt(&mut self, call: &ReportedCall, now: Stamp) -> bool {
        // Without an id, the attempts of a call cannot be linked.
        let Some(id) = call.id else { return false };
        // Treat a duplicate report like a retry. The first report has already paused other calls if
        // necessary, and the duplicate must not pause them again.
        if call.was_reported {
            return true;
        }
        let is_retry =
            self.conditions.note_try(id, call.permit, call.outcome, call.newest_permit, now.cluster);
        if call.outcome == CallOutcome::Throttled
            && !call.key.is_empty()
            && call.log_version >= LogVersion::RETRIES_CHANGE_KEYS
        {
            self.conditions.failed_calls.note_refused_key(id, call.key);
        }
        is_retry
    }

    /// Decides whether a call may be retried after a server error or timeout, and spends the resource's retry
    /// budget on it. The budget applies only to calls with an id, because a client sends an id only if it may
    /// repeat the call.
    fn allow_retry(&mut self, call: &ReportedCall, now: Stamp) -> Retries {
        let has_failed = matches!(call.outcome, CallOutcome::ServerError | CallOutcome::Timeout);
        if has_failed && call.id.is_some() && call.log_version >= LogVersion::RETRIES_HAVE_A_BUDGET {
            self.conditions.allow_retry(call.cost, call.was_reported, now.cluster)
        } else {
            Retries::Allowed
        }
    }

    /// Whether the call was permitted after an operator last defined or resumed the resource, and last
    /// resumed its key.
    fn is_after_operator_change(&self, limits: &Limits, call: &ReportedCall) -> bool {
        limits.is_after_operator_change(call)
            && call.permit.is_none_or(|permit| permit > self.conditions.resumed_after(call.key))
    }
}
