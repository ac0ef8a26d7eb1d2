//! Answers the waiting queue's questions about health: which requests wait together, and for how long.

use smallvec::SmallVec;

use super::{Gate, Health};
use crate::{
    call::{CallLabels, candidates},
    model::{
        Acquire, CallScope, CallShapes, CircuitState, ClusterTime, DenialReason, Label, Nanos, ProbedPause,
        Resource,
    },
};

impl Health {
    /// The labels by which the groups of calls are formed that wait or are slowed.
    pub(crate) fn grouping(&self) -> CallShapes {
        self.restrictions.shapes()
    }

    /// The groups that the call belongs to under the current [`grouping`](Self::grouping).
    pub(crate) fn groups_of(&self, caller: &CallLabels) -> SmallVec<CallScope, 2> {
        caller.scope_with_endpoint().groups(self.grouping())
    }

    /// The call's groups whose requests compete for permits: at a reduced rate, or as a circuit breaker's
    /// test calls.
    pub(crate) fn rationed_groups(
        &self,
        definition: &Resource,
        caller: &CallLabels,
        now: ClusterTime,
    ) -> SmallVec<CallScope, 2> {
        let keys = self.conditions.rationed(definition, caller.key, now);
        let mut groups: SmallVec<_, 2> = keys.map(|key| CallScope::of_key(key.clone())).collect();
        if !self.restrictions.is_empty() {
            groups.extend(self.restrictions.paced(&caller.scope_with_endpoint(), now));
        }
        groups
    }

    /// The groups whose requests may pass sooner after news about this call: the groups that wait for a
    /// circuit breaker's test call, and with `changes_pace` also the groups that are slowed down.
    pub(crate) fn groups_freed_by(&self, caller: &CallLabels, changes_pace: bool) -> Vec<CallScope> {
        let key = caller.key;
        let mut groups = Vec::new();
        if self.conditions.awaits_probes(key) || (changes_pace && self.conditions.is_paced(key)) {
            groups.push(CallScope::of_key(key.clone()));
        }
        if changes_pace && !self.restrictions.is_empty() {
            groups.extend(self.groups_of(caller));
        }
        groups
    }

    /// The group that holds the call back, if that group is narrower than its key.
    pub(crate) fn blocking_group(
        &self,
        caller: &CallLabels,
        is_retry: bool,
        now: ClusterTime,
    ) -> Option<CallScope> {
        match self.gate_of_groups(caller, is_retry, now) {
            Gate::Shut {
                reason: DenialReason::Paused { calls, .. } | DenialReason::Paced { calls, .. },
                ..
            } => calls.map(|calls| *calls),
            _ => None,
        }
    }

    /// Whether the call is in a pause that lets single new calls test whether the vendor is back.
    pub(crate) fn is_probed(&self, caller: &CallLabels, now: ClusterTime) -> bool {
        self.restrictions.pauses(&caller.scope_with_endpoint(), now).next().is_some()
    }

    /// The longest total wait of a retry whose endpoint is broken. `None` for any other request.
    pub(crate) fn wait_max(
        &self,
        definition: &Resource,
        acquire: &Acquire,
        now: ClusterTime,
    ) -> Option<Nanos> {
        let is_first_attempt = acquire.call_id.is_none();
        if is_first_attempt || self.restrictions.is_empty() || !acquire.alternatives.is_empty() {
            return None;
        }
        let wait_max = ProbedPause::BROKEN_ENDPOINT_WAIT_MAX;
        let has_long_been_broken = |key| {
            let call = CallLabels::from_request(acquire, key).scope_with_endpoint();
            self.restrictions
                .pauses(&call, now)
                .any(|pause| pause.is_broken && now.since(pause.began) >= wait_max)
        };
        // The endpoint must be broken for every key that the request may use.
        candidates(definition, acquire).iter().all(has_long_been_broken).then_some(wait_max)
    }

    /// The reason that names the request's circuit, if that circuit is not closed.
    pub(crate) fn open_circuit(
        &self,
        definition: &Resource,
        acquire: &Acquire,
        now: ClusterTime,
    ) -> Option<DenialReason> {
        let conditions = self.vendor_conditions(definition, now);
        let circuit_of = |key: &Label| {
            let mut applying =
                conditions.iter().filter(|condition| condition.key.is_empty() || condition.key == *key);
            applying.find_map(|condition| {
                let circuit =
                    condition.circuit.clone().filter(|circuit| circuit.state != CircuitState::Closed)?;
                Some(DenialReason::CircuitOpen { key: condition.key.clone(), circuit: Box::new(circuit) })
            })
        };
        // One healthy key would serve the request.
        candidates(definition, acquire).iter().map(circuit_of).collect::<Option<Vec<_>>>()?.pop()
    }

    /// Whether the key's state and its pauses let calls pass. Unlike the other causes, these have a known
    /// end, so an estimate can plan for them.
    pub(crate) fn availability(&self, key: &Label, now: ClusterTime) -> Gate {
        self.availability.gate(key, now)
    }
}
