//! Describes a resource's pauses, circuits and restrictions for status output.
//!
//! It merges three sources: `availability` (pauses and key states), `conditions` (circuit breakers and
//! reduced rates), and `restrictions` (paused or slowed groups of calls, such as those that the controller on
//! the Raft leader sets after failures). The empty key stands for the whole resource.

use crate::{
    model::{ClusterTime, KeyStatus, Label, RefusedCalls, StoredResource, VendorCondition, VendorStatus},
    resource::ResourceState,
};

impl ResourceState {
    /// The resource as the API shows it: its definition as written, with its current pauses and the vendor's
    /// health.
    pub(crate) fn stored(&self, now: ClusterTime) -> StoredResource {
        let mut stored = self.availability.describe(self.written_definition().clone(), self.generation, now);
        self.add_restricted_pauses(&mut stored, now);
        let vendor = VendorStatus {
            conditions: self.vendor_conditions(now),
            tightened: self.tightened(now),
            refused: self.refused_calls(now),
        };
        StoredResource { vendor: Box::new(vendor), template: self.template().cloned(), ..stored }
    }

    /// The circuit and the reduced rate of each key that has one of them.
    pub(crate) fn vendor_conditions(&self, now: ClusterTime) -> Vec<VendorCondition> {
        let mut conditions = self.conditions.describe(&self.effective, now);
        if self.restrictions.is_empty() {
            return conditions;
        }
        // Merge the controller's reduced rates into `conditions`, which is sorted by key.
        let whole_resource = Label::default();
        for key in std::iter::once(&whole_resource).chain(&self.effective.keys) {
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

    /// Shows the controller's pause of the resource or of a key, where no other pause is in force.
    fn add_restricted_pauses(&self, stored: &mut StoredResource, now: ClusterTime) {
        if self.restrictions.is_empty() {
            return;
        }
        if stored.pause.is_none() {
            stored.pause = self.restrictions.pause_of_key(&Label::default(), now);
        }
        for key in &self.effective.keys {
            let Some(pause) = self.restrictions.pause_of_key(key, now) else { continue };
            match stored.keys.iter_mut().find(|status| status.key == *key) {
                Some(status) => {
                    status.pause.get_or_insert(pause);
                }
                None => stored.keys.push(KeyStatus {
                    key: key.clone(),
                    state: Default::default(),
                    pause: Some(pause),
                }),
            }
        }
        // Keys were appended above, so restore the order of the definition.
        stored.keys.sort_by_key(|status| self.effective.keys.iter().position(|key| *key == status.key));
    }
}
