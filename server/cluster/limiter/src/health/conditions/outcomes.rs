//! Passes the outcome of a call to the circuit breakers of its resource and of its key.
//!
//! A breaker that the resource defines counts successes and failures, such as a 500. Every key also has a
//! built-in breaker, which opens only if the vendor rejects the key.
//!
//! A *breaker* holds the settings, and its *circuit* the state. Each circuit is part of a `Condition`: the
//! health of one key, or of the whole resource. `Conditions` stores each condition under a label, which is
//! the key, or empty for the whole resource.

use super::{Conditions, EndedCall, resource_and_key};
use crate::{
    health::circuit::CountedCall,
    model::{
        CallOutcome, CircuitBreaker, CircuitChange, ClusterTime, Label, LogVersion, PermitId, Resource, Scope,
    },
};

/// How the end of a call affects one circuit.
enum CircuitEffect {
    /// The vendor rejected the key of this permit, so the circuit opens at once.
    Trip(PermitId),
    /// The circuit counts this outcome.
    Count(CallOutcome),
}

impl Conditions {
    /// Passes the outcome of a call to the circuit breakers, and returns the circuits that changed state.
    /// When a circuit closes, the rate of grants starts to rise gradually.
    ///
    /// `last_granted` is the newest permit so far. A circuit that closes now ignores later reports about
    /// permits up to that id.
    pub(crate) fn record_outcome(
        &mut self,
        resource: &Resource,
        key: &Label,
        call: EndedCall,
        version: LogVersion,
        last_granted: PermitId,
        now: ClusterTime,
    ) -> Vec<CircuitChange> {
        let threshold_factor = self.update_legacy_threshold_factor(resource, call, version);

        let whole_resource = Label::default();
        let mut changes = Vec::new();
        for label in resource_and_key(&whole_resource, key) {
            let Some(effect) = self.effect_on_circuit(resource, label, call) else { continue };
            let Some(breaker) = resource.breaker_of(label) else { continue };
            let condition = self.condition_mut(label);
            let new_status = match effect {
                CircuitEffect::Trip(permit) => condition.circuit.trip(permit, breaker, last_granted, now),
                CircuitEffect::Count(outcome) => {
                    let breaker = &CircuitBreaker {
                        consecutive_failures: breaker.consecutive_failures.saturating_mul(threshold_factor),
                        ..*breaker
                    };
                    let counted = CountedCall {
                        permit: call.permit,
                        outcome,
                        took: call.took,
                        endpoint: call.action,
                        version,
                        key: label,
                        open_calls: call.open_calls,
                    };
                    condition.circuit.record_outcome(counted, breaker, last_granted, now)
                }
            };
            if let Some(status) = new_status {
                changes.push(condition.handle_circuit_change(resource, label, status, version, now));
            }
        }
        changes
    }

    /// How a call affects the circuit of the condition with this label. `None` if the call does not concern
    /// that circuit.
    fn effect_on_circuit(
        &self,
        resource: &Resource,
        label: &Label,
        call: EndedCall,
    ) -> Option<CircuitEffect> {
        let scope = if label.is_empty() { Scope::Resource } else { Scope::Key };
        if call.suspends_key
            && scope == Scope::Key
            && let Some(permit) = call.permit
        {
            return Some(CircuitEffect::Trip(permit));
        }

        let is_user_defined = resource.circuit_breaker.as_ref().is_some_and(|breaker| breaker.scope == scope);
        let is_probe =
            self.by_key.get(label).is_some_and(|(_, condition)| condition.circuit.is_probe(call.permit));
        let outcome_counts = if is_user_defined {
            // A call and its retries count once, but a probe (test call) always counts.
            is_probe || !call.is_retry
        } else if is_probe {
            // A key's built-in breaker opens only if the vendor rejects the key. Other failures say nothing
            // about the key.
            call.outcome.succeeded() == Some(true)
        } else {
            return None;
        };
        // `Unknown` counts as neither success nor failure, but still ends a probe, so that the next one can
        // start.
        Some(CircuitEffect::Count(if outcome_counts { call.outcome } else { CallOutcome::Unknown }))
    }

    /// Tracks which endpoints or operations fail, and returns the factor for a breaker's
    /// `consecutive_failures`.
    ///
    /// Only log version 5 tracks them: if one endpoint fails while another works, it takes more failures to
    /// open the circuit. Otherwise the factor is 1.
    fn update_legacy_threshold_factor(
        &mut self,
        resource: &Resource,
        call: EndedCall,
        version: LogVersion,
    ) -> u32 {
        if resource.circuit_breaker.is_some() {
            self.track_failing_action(call, version);
        }
        self.threshold_factor(call.action)
    }
}
