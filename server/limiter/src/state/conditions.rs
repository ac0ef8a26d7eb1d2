//! The health of a resource's vendor: circuit breakers and paces, by key.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use super::{
    SmallMap,
    circuit::Circuit,
    condition::{Condition, Obstruction, Rates},
};
use crate::{
    log_version::LogVersion,
    model::{
        CallOutcome, CircuitChange, CircuitState, ClusterTime, Label, PaceCause, PermitId, Resource,
        ResourceName, Scope, VendorCondition,
    },
};

/// The health of a resource and its keys. A key without an entry is healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Conditions {
    /// The empty key: the resource as a whole.
    #[n(0)]
    by_key: SmallMap<Label, Condition>,
    /// The newest permits whose calls were reported as throttled, failed or timed out at their release or later. A second
    /// report about such a call does not count.
    #[n(1)]
    reported_failures: BTreeSet<u64>,
}

/// The most permits in `reported_failures`. A late report about a permit that is older than all of them does not count.
const REPORTED_FAILURES_MAX: usize = 256;

impl Conditions {
    /// Why the key cannot be granted now, by all circuits and paces that apply to it; of several reasons the one that ends
    /// last.
    pub(crate) fn obstruction(
        &self,
        resource: &Resource,
        key: &Label,
        now: ClusterTime,
    ) -> Option<Obstruction> {
        let mut last: Option<Obstruction> = None;
        for (of, condition) in self.applying_to(key) {
            for obstruction in condition.obstructions(resource, of, now) {
                if last.as_ref().is_none_or(|last| last.opens_in < obstruction.opens_in) {
                    last = Some(obstruction);
                }
            }
        }
        last
    }

    /// The call of a permit was reported as throttled, failed or timed out; the permit itself may be forgotten. Returns
    /// whether that was reported before, or nobody can know.
    pub(crate) fn note_trouble(&mut self, permit: PermitId) -> bool {
        let is_full = self.reported_failures.len() >= REPORTED_FAILURES_MAX;
        let is_too_late = is_full && self.reported_failures.first().is_some_and(|oldest| permit.0 < *oldest);
        if is_too_late || !self.reported_failures.insert(permit.0) {
            return true;
        }
        if is_full {
            self.reported_failures.pop_first();
        }
        false
    }

    /// Whether the key, or the resource as a whole, is paced. May still be true when the pace is over.
    pub(crate) fn is_paced(&self, key: &Label) -> bool {
        self.applying_to(key).any(|(_, condition)| condition.pace.is_some())
    }

    /// Whether the outcome of a probe of the key, or of the resource as a whole, is still to be reported.
    pub(crate) fn awaits_probes(&self, key: &Label) -> bool {
        self.applying_to(key).any(|(_, condition)| condition.circuit.awaits_probes())
    }

    /// The lease of a permit that was granted at `granted_at` was renewed.
    pub(crate) fn renewed(
        &mut self,
        resource: &Resource,
        key: &Label,
        (permit, granted_at): (PermitId, ClusterTime),
        lease_end: ClusterTime,
        now: ClusterTime,
    ) {
        let Some(breaker) = &resource.circuit_breaker else { return };
        for of in ["", key.as_str()] {
            let Some(condition) = self.by_key.get_mut(of) else { continue };
            let end = lease_end.min(granted_at + breaker.probe_timeout);
            condition.circuit.renewed(permit, end, now);
        }
    }

    /// The key and the resource as a whole (the empty key), as far as their permits are rationed: paced, or granted as
    /// probes.
    pub(crate) fn rationed<'a>(
        &'a self,
        resource: &Resource,
        key: &'a Label,
        now: ClusterTime,
    ) -> impl Iterator<Item = &'a Label> {
        let breaks = resource.circuit_breaker.is_some();
        let is_rationed = move |condition: &Condition| {
            condition.pace.as_ref().is_some_and(|pace| !pace.is_over(now))
                || breaks && condition.circuit.is_rationed(now)
        };
        self.applying_to(key).filter(move |(_, condition)| is_rationed(condition)).map(|(of, _)| of)
    }

    /// A permit was granted. Returns the circuit, if any, that had closed because no probe has failed: its ramp begins with
    /// this permit.
    pub(crate) fn granted(
        &mut self,
        resource: &Resource,
        key: &Label,
        cost: u64,
        (permit, lease_end): (PermitId, Option<ClusterTime>),
        (rules, now): (LogVersion, ClusterTime),
    ) -> Option<CircuitChange> {
        let whole = Label::default();
        let mut change = None;
        for of in [&whole, key].into_iter().take(if key.is_empty() { 1 } else { 2 }) {
            let condition = self.condition_mut(of);
            condition.throughput.count(cost, (rules, now));
            let breaker = resource.circuit_breaker.as_ref();
            let closed =
                breaker.and_then(|breaker| condition.circuit.granted(permit, lease_end, breaker, now));
            condition.pace.take_if(|pace| pace.is_over(now));
            if let Some(circuit) = closed {
                if condition.pace.is_none() {
                    condition.ramp(Rates::of_key(resource, of), PaceCause::Outage, (now, now));
                }
                change = Some(CircuitChange { resource: resource.name.clone(), key: of.clone(), circuit });
            }
            condition.pace.iter_mut().for_each(|pace| pace.spend(cost, now));
        }
        // A breaker has one circuit for the resource or one for each key, so at most one has changed.
        change
    }

    /// The call of a permit was never sent: neither the rate that a refusal halves nor the pace had to do with it.
    pub(crate) fn not_sent(&mut self, key: &Label, cost: u64, granted_at: ClusterTime, now: ClusterTime) {
        for of in ["", key.as_str()].into_iter().take(if key.is_empty() { 1 } else { 2 }) {
            let Some(condition) = self.by_key.get_mut(of) else { continue };
            condition.throughput.uncount(cost, granted_at, now);
            condition.pace.iter_mut().for_each(|pace| pace.refund(cost, granted_at));
        }
    }

    /// A call ended. If that closes a circuit, its ramp begins. Returns the circuit that changed its state, if one did.
    pub(crate) fn ended(
        &mut self,
        resource: &Resource,
        key: &Label,
        permit: Option<PermitId>,
        outcome: CallOutcome,
        (newest, now): (PermitId, ClusterTime),
    ) -> Option<CircuitChange> {
        let breaker = resource.circuit_breaker.as_ref()?;
        let whole = Label::default();
        let of = if breaker.scope == Scope::Key { key } else { &whole };
        if breaker.scope == Scope::Key && key.is_empty() {
            return None;
        }
        let circuit = self.condition_mut(of).circuit.ended(permit, outcome, breaker, newest, now)?;
        let condition = self.condition_mut(of);
        let is_closed = circuit.state == CircuitState::Closed;
        if is_closed && condition.pace.as_ref().is_none_or(|pace| pace.is_over(now)) {
            condition.ramp(Rates::of_key(resource, of), PaceCause::Outage, (now, now));
        }
        Some(CircuitChange { resource: resource.name.clone(), key: of.clone(), circuit })
    }

    /// Because of what the vendor answered, nothing is granted before `until`. From then on the key's rate rises by a ramp,
    /// or by the pace that is in force already.
    pub(crate) fn held_back(
        &mut self,
        resource: &Resource,
        key: &Label,
        until: ClusterTime,
        now: ClusterTime,
    ) {
        self.condition_mut(key).held_back(Rates::of_key(resource, key), until, now);
    }

    /// The vendor refused a call because of a limit of all calls with the key. See [`Condition::refused`].
    pub(crate) fn refused(
        &mut self,
        resource: &Resource,
        key: &Label,
        permit: Option<PermitId>,
        has_retry_time: bool,
        at: (PermitId, ClusterTime),
    ) {
        self.condition_mut(key).refused(Rates::of_key(resource, key), permit, has_retry_time, at);
    }

    /// An operator resumed these keys and knows better: reports about calls that were permitted until now do not count
    /// either. `newest` is the last permit that was granted. Returns the circuits that close.
    pub(crate) fn forget(
        &mut self,
        resource: &ResourceName,
        is_affected: impl Fn(&Label) -> bool,
        (newest, now): (PermitId, ClusterTime),
    ) -> Vec<CircuitChange> {
        let mut closed = Vec::new();
        for (key, condition) in self.by_key.iter_mut().filter(|(key, _)| is_affected(key)) {
            let circuit = condition.circuit.status_if_closed(now);
            let change = |circuit| CircuitChange { resource: resource.clone(), key: key.clone(), circuit };
            closed.extend(circuit.map(change));
            *condition = Condition {
                circuit: Circuit::closed_after(newest),
                throughput: condition.throughput,
                lowered_after: newest.0,
                ..Condition::default()
            };
        }
        closed
    }

    /// Drops the state of keys that the new definition no longer has, and resets the circuits if the rules of the breaker
    /// changed.
    pub(crate) fn redefine(&mut self, old: &Resource, new: &Resource) {
        self.by_key.retain(|key| key.is_empty() || new.keys.contains(key));
        if old.circuit_breaker != new.circuit_breaker {
            self.by_key.iter_mut().for_each(|(_, condition)| condition.circuit = Circuit::default());
        }
    }

    /// The circuits and paces to report to people, by key.
    pub(crate) fn describe(&self, resource: &Resource, now: ClusterTime) -> Vec<VendorCondition> {
        let conditions = self.by_key.iter().map(|(key, condition)| VendorCondition {
            key: key.clone(),
            circuit: resource
                .circuit_breaker
                .as_ref()
                .and_then(|breaker| condition.circuit.status(breaker, now)),
            pace: condition.pace.as_ref().and_then(|pace| pace.status(now)),
        });
        conditions.filter(|condition| condition.circuit.is_some() || condition.pace.is_some()).collect()
    }

    /// The conditions that apply to the key: its own, and that of the resource as a whole.
    fn applying_to<'a>(&'a self, key: &'a Label) -> impl Iterator<Item = (&'a Label, &'a Condition)> {
        let whole = (!key.is_empty()).then(|| self.by_key.get("")).flatten();
        whole.into_iter().chain(self.by_key.get(key)).map(|(of, condition)| (of, condition))
    }

    fn condition_mut(&mut self, key: &Label) -> &mut Condition {
        self.by_key.or_default(key)
    }
}
