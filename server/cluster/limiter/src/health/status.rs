//! Describes a resource's pauses, circuits and restrictions for status output.
//!
//! It merges three sources: `availability` (pauses and key states), `conditions` (circuit breakers and
//! reduced rates), and `restrictions` (paused or slowed groups of calls, such as those that the controller on
//! the Raft leader sets after failures). The empty key stands for the whole resource.

use super::{Gate, Health};
use crate::{
    call::CallLabels,
    limits::Limits,
    model::{
        CallOutcome, CircuitState, ClusterTime, DenialReason, KeyStatus, Label, Nanos, RefusedCalls,
        Resource, StoredResource, VendorCondition, VendorStatus,
    },
};

impl Health {
    /// The resource as the API shows it: its definition as written, with its current pauses and the vendor's
    /// health. `template` is the health of an instance's template.
    pub(crate) fn describe(
        &self,
        limits: &Limits,
        template: Option<&Health>,
        now: ClusterTime,
    ) -> StoredResource {
        let definition = limits.definition();
        let mut stored = self.availability.describe(
            Resource::clone(limits.written_definition()),
            limits.generation(),
            now,
        );
        let of_template = template.map(|template| &*template.availability);
        stored.own_pause = self.availability.own_pause(&Label::default(), of_template, now).map(Box::new);
        for status in &mut stored.keys {
            status.own_pause = self.availability.own_pause(&status.key, of_template, now);
        }
        self.add_restricted_pauses(definition, &mut stored, now);
        let vendor = VendorStatus {
            conditions: self.vendor_conditions(definition, now),
            tightened: limits.tightened(now),
            refused: self.refused_calls(now),
        };
        StoredResource { vendor: Box::new(vendor), ..stored }
    }

    /// The circuit and the reduced rate of each key that has one of them.
    pub(crate) fn vendor_conditions(&self, definition: &Resource, now: ClusterTime) -> Vec<VendorCondition> {
        let mut conditions = self.conditions.describe(definition, now);
        if self.restrictions.is_empty() {
            return conditions;
        }
        // Merge the controller's reduced rates into `conditions`, which is sorted by key.
        let whole_resource = Label::default();
        for key in std::iter::once(&whole_resource).chain(&definition.keys) {
            let Some(pace) = self.restrictions.pace_of_key(key, now) else { continue };
            match conditions.binary_search_by(|condition| condition.key.cmp(key)) {
                Ok(index) => conditions[index].pace = Some(pace),
                Err(index) => conditions
                    .insert(index, VendorCondition { key: key.clone(), circuit: None, pace: Some(pace) }),
            }
        }
        conditions
    }

    /// The paused or slowed groups that cover only some of a key's calls, such as one operation.
    pub(crate) fn refused_calls(&self, now: ClusterTime) -> Vec<RefusedCalls> {
        self.restrictions.describe(now)
    }

    /// The keys among `keys` that get no permits, each with the reason.
    pub(crate) fn stopped_keys(
        &self,
        definition: &Resource,
        keys: &[Label],
        now: ClusterTime,
    ) -> Vec<(Label, DenialReason)> {
        let is_retry = false;
        let none = Label::default();
        let mut stopped = Vec::new();
        for key in keys {
            let any_call =
                CallLabels { operation: &none, key, consumer: &none, subject: &none, endpoint: &none };
            match self.gate(definition, &any_call, is_retry, now) {
                // A key with a reduced rate still gets permits, so it does not count as stopped.
                Gate::Open | Gate::Shut { reason: DenialReason::Paced { .. }, .. } => {}
                Gate::Shut { reason, .. } => stopped.push((key.clone(), reason)),
            }
        }
        stopped
    }

    /// The keys that the vendor has rejected, except for keys that an operator has taken out of use. A
    /// rejected key is the only client error that opens a circuit breaker.
    pub(crate) fn rejected_keys(
        &self,
        definition: &Resource,
        conditions: &[VendorCondition],
        now: ClusterTime,
    ) -> Vec<Label> {
        let mut rejected = Vec::new();
        for condition in conditions {
            if let Some(circuit) = &condition.circuit
                && circuit.state != CircuitState::Closed
                && circuit.opened_by == Some(CallOutcome::ClientError)
                && !matches!(
                    self.gate_of_key(definition, &condition.key, now),
                    Gate::Shut { reason: DenialReason::KeyUnavailable, .. }
                )
            {
                rejected.push(condition.key.clone());
            }
        }
        rejected
    }

    /// How much longer all calls with this key are paused because of the vendor's responses. `None` if they
    /// are not paused.
    pub(crate) fn vendor_wait(&self, key: &Label, now: ClusterTime) -> Option<Nanos> {
        let paused = self.restrictions.pause_of_key(key, now).and_then(|pause| pause.left);
        self.availability.vendor_wait(key, now).max(paused)
    }

    /// Shows the controller's pause of the resource or of a key, where no other pause is in force.
    fn add_restricted_pauses(&self, definition: &Resource, stored: &mut StoredResource, now: ClusterTime) {
        if self.restrictions.is_empty() {
            return;
        }
        if stored.pause.is_none() {
            stored.pause = self.restrictions.pause_of_key(&Label::default(), now);
        }
        for key in &definition.keys {
            let Some(pause) = self.restrictions.pause_of_key(key, now) else { continue };
            match stored.keys.iter_mut().find(|status| status.key == *key) {
                Some(status) => {
                    status.pause.get_or_insert(pause);
                }
                None => stored.keys.push(KeyStatus {
                    key: key.clone(),
                    state: Default::default(),
                    pause: Some(pause),
                    own_pause: None,
                }),
            }
        }
        // Keys were appended above, so restore the order of the definition.
        stored.keys.sort_by_key(|status| definition.keys.iter().position(|key| *key == status.key));
    }
}
