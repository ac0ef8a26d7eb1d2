//! Gives a resource a new definition. Its limits keep their use, and its health drops what no longer applies.

use crate::{
    limits::Limits,
    model::{LogVersion, Resource, Stamp},
    permits::Permits,
    resource::ResourceState,
};

impl ResourceState {
    /// Applies an operator's edit.
    pub(super) fn update(
        &mut self,
        definition: Resource,
        generation: u64,
        permits: &Permits,
        version: LogVersion,
        now: Stamp,
    ) {
        self.redefine(permits, now, |limits| limits.update(definition, generation, version, now));
    }

    /// Moves to a definition that may have nothing in common with the old one, as that of another template.
    pub(super) fn take_over(
        &mut self,
        definition: Resource,
        generation: u64,
        permits: &Permits,
        version: LogVersion,
        now: Stamp,
    ) {
        let has_permits = !self.permits.is_empty();
        self.redefine(permits, now, |limits| {
            limits.take_over(definition, generation, has_permits, version, now)
        });
    }

    /// Lets `change` replace the definition of the limits, and makes the health follow.
    pub(crate) fn redefine(&mut self, permits: &Permits, now: Stamp, change: impl FnOnce(&mut Limits)) {
        let old = self.limits.written_definition().clone();
        change(&mut self.limits);
        let keys_in_use = || self.permits.keys_in_use(permits, now.cluster);
        self.health.redefine(&old, self.limits.written_definition(), keys_in_use, now.cluster);
    }
}
