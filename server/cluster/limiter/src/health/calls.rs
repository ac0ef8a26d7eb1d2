//! Checks whether a call may pass, and records its grant. `feedback/` takes the call's outcome.
//!
//! A call must pass two gates: that of its API key, and that of the groups of calls that it belongs to. For
//! example, a 429 for a search may shut the gate for all searches, while the key's gate stays open.

use super::{Gate, GrantedCall, Health, conditions::condition::Obstruction, feedback::call_events};
use crate::{
    apply::Events,
    call::{CallLabels, ReportedCall},
    limits::Limits,
    model::{CallId, ClusterTime, CommandError, KeyState, Label, LogVersion, PermitId, Resource, Stamp},
    permits::Permit,
};

impl Health {
    /// Whether the call may be made now, regardless of limits. If several causes block it, returns the one
    /// that ends last.
    pub(crate) fn gate(
        &self,
        definition: &Resource,
        caller: &CallLabels,
        is_retry: bool,
        now: ClusterTime,
    ) -> Gate {
        self.gate_of_key(definition, caller.key, now).and(self.gate_of_groups(caller, is_retry, now))
    }

    /// The keys with which the vendor has refused earlier tries of the call, the most recent last.
    pub(crate) fn refused_keys(&self, call: Option<CallId>) -> &[Label] {
        call.map_or(&[], |call| self.conditions.failed_calls.refused_keys(call))
    }

    /// Counts a grant in the circuit breakers, and against the pauses and reduced rates that apply to it.
    pub(crate) fn on_grant(
        &mut self,
        limits: &Limits,
        caller: &CallLabels,
        call: GrantedCall,
        log_version: LogVersion,
        events: &mut Events,
        now: Stamp,
    ) {
        let GrantedCall { permit, cost, .. } = call;
        let definition = limits.definition();
        events.circuit_changes.extend(self.conditions.record_grant(
            definition,
            caller.key,
            call,
            log_version,
            now.cluster,
        ));
        // Before `CONTROLLER_RESTRICTS`, the limiter tracks slowdowns after vendor refusals itself.
        if let Some(refused) = self.legacy_refused.get_mut() {
            let recovery = definition.feedback.pace_recovery;
            refused.record_grant(&caller.scope(), permit, cost, recovery, (log_version, now.cluster));
        }
        // From that version on, the leader's controller decides them.
        if log_version >= LogVersion::CONTROLLER_RESTRICTS && !self.restrictions.is_empty() {
            self.restrictions.record_grant(&caller.scope_with_endpoint(), cost, now.cluster);
        }
        events.call_events.push(call_events::granted(self, limits, caller, permit, cost, now));
    }

    /// Checks that the lease of a permit with this key may be renewed.
    pub(crate) fn check_renewal(&self, key: &Label) -> Result<(), CommandError> {
        if self.availability.state(key) == KeyState::Disabled {
            Err(CommandError::KeyDisabled)
        } else {
            Ok(())
        }
    }

    /// Extends the deadline of the permit's call, if it is a circuit breaker's test call.
    pub(crate) fn on_renewal(
        &mut self,
        definition: &Resource,
        id: PermitId,
        permit: &Permit,
        lease_end: ClusterTime,
        now: ClusterTime,
    ) {
        self.conditions.extend_probe(definition, &permit.key, id, permit.granted_at, lease_end, now);
    }

    /// Removes an unsent call from the measured throughput, and from any reduced rate that it counted
    /// against.
    pub(crate) fn on_unsent(&mut self, call: &ReportedCall, granted_at: ClusterTime, now: ClusterTime) {
        self.conditions.refund_unsent(call.key, call.cost, granted_at, now);
        if let Some(refused) = self.legacy_refused.get_mut() {
            refused.refund_unsent(&call.caller.scope(), call.cost, granted_at, now);
        }
        if let Some(restrictions) = self.restrictions.get_mut() {
            restrictions.refund_unsent(&call.caller.scope_with_endpoint(), call.cost, granted_at, now);
        }
    }

    /// Whether permits can be granted for the key now, given its state, pauses, circuit breakers and reduced
    /// rates. Prefers a pause on a tie. Pass an empty key for a resource without keys.
    pub(super) fn gate_of_key(&self, definition: &Resource, key: &Label, now: ClusterTime) -> Gate {
        let by_state_and_pauses = self.availability.gate(key, now);
        match self.conditions.obstruction(definition, key, now) {
            Some(Obstruction { reason, opens_in }) => {
                by_state_and_pauses.and(Gate::Shut { reason, opens_in: Some(opens_in) })
            }
            None => by_state_and_pauses,
        }
    }

    /// Whether a `Retry-After` or a restriction delays the call because it belongs to a group, such as all
    /// calls to one endpoint.
    pub(super) fn gate_of_groups(&self, caller: &CallLabels, is_retry: bool, now: ClusterTime) -> Gate {
        if !self.restrictions.is_empty() {
            self.restrictions.gate(&caller.scope_with_endpoint(), is_retry, now)
        } else if !self.legacy_refused.is_empty() {
            self.legacy_refused.gate(&caller.scope(), now)
        } else {
            Gate::Open
        }
    }
}
