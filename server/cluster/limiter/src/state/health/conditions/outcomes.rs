//! Passes the outcome of a call to the circuit breakers of its resource and of its key (vendor credential).
//!
//! A breaker that the resource defines counts successes and failures, such as a 500. Every key also has a built-in breaker,
//! which opens only if the vendor rejects the key.
//!
//! A *breaker* holds the settings, and its *circuit* the state. `Conditions` has a health record with a circuit for each key, and
//! one under the empty label for the whole resource.

use super::{Conditions, EndedCall, resource_and_key};
use crate::{
    model::{
        CallOutcome, CircuitBreaker, CircuitChange, ClusterTime, Label, LogVersion, PermitId, Resource, Scope,
    },
    state::health::circuit::CountedCall,
};

/// How the end of a call affects one circuit.
enum CircuitEffect {
    /// The vendor rejected the key of this permit, so the circuit opens at once.
    Trip(PermitId),
    /// The circuit counts this outcome.
    Count(CallOutcome),
}

impl Conditions {
    /// Passes the outcome of a call to the circuit breakers, and returns the circuits that changed state. When a circuit closes,
    /// the rate of grants starts to rise gradually.
    ///
    /// `last_granted` is the newest permit so far. A circuit that closes now ignores later reports about permits up to that id.
    pub(crate) fn record_outcome(
        &mut self,
        resource: &Resource,
        key: &Label,
        call: EndedCall,
        version: LogVersion,
        last_granted: PermitId,
        now: ClusterTime,
    ) -> Vec<CircuitChange> {
        // Under some older log versions, an action (endpoint or operation) that fails alone needs more failures to open the
        // circuit. Otherwise the factor is 1.
        if resource.circuit_breaker.is_some() {
            self.track_failing_action(call, version);
        }
        let threshold_factor = self.threshold_factor(call.action);

        let whole_resource = Label::default();
        let mut changes = Vec::new();
        for entry_key in resource_and_key(&whole_resource, key) {
            let Some(effect) = self.effect_on_circuit(resource, entry_key, call) else { continue };
            let Some(breaker) = resource.breaker_of(entry_key) else { continue };
            let condition = self.condition_mut(entry_key);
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
                        endpoint: call.action,
                        key: entry_key,
                        open_calls: call.open_calls,
                    };
                    condition.circuit.record_outcome(counted, breaker, last_granted, now)
                }
            };
            if let Some(circuit) = new_status {
                changes.push(condition.handle_circuit_change(resource, entry_key, circuit, version, now));
            }
        }
        changes
    }

    /// How a call affects the circuit that is stored under `entry_key`. `None` if the call does not concern that circuit.
    fn effect_on_circuit(
        &self,
        resource: &Resource,
        entry_key: &Label,
        call: EndedCall,
    ) -> Option<CircuitEffect> {
        let scope = if entry_key.is_empty() { Scope::Resource } else { Scope::Key };
        if call.suspends_key
            && scope == Scope::Key
            && let Some(permit) = call.permit
        {
            return Some(CircuitEffect::Trip(permit));
        }

        let is_user_defined = resource.circuit_breaker.as_ref().is_some_and(|breaker| breaker.scope == scope);
        let is_probe =
            self.by_key.get(entry_key).is_some_and(|(_, condition)| condition.circuit.is_probe(call.permit));
        let outcome_counts = if is_user_defined {
            // A call and its retries count once, but a probe (test call) always counts.
            is_probe || !call.is_retry
        } else if is_probe {
            // A key's built-in breaker opens only if the vendor rejects the key. Other failures say nothing about the key.
            call.outcome.succeeded() == Some(true)
        } else {
            return None;
        };
        // `Unknown` counts as neither success nor failure, but still ends a probe, so that the next one can start.
        Some(CircuitEffect::Count(if outcome_counts { call.outcome } else { CallOutcome::Unknown }))
    }
}
