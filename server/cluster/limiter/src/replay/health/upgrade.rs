//! Ends the old inference when the log version rises, or when an older backup is restored.

use crate::{
    collections::LazyDefault, health::restrictions::scope::StatedWait, model::ClusterTime,
    resource::ResourceState,
};

impl ResourceState {
    /// Ends the reduced rates and the usable slots that the limiter has inferred. Pauses run to their end,
    /// because the vendor may have asked for them.
    pub(crate) fn drop_legacy_restrictions(&mut self, now: ClusterTime) {
        self.conditions.drop_legacy_restrictions();
        for limit in &mut self.limits {
            limit.legacy_reduced_slots = LazyDefault::default();
        }
        for (calls, until, reason) in std::mem::take(&mut self.legacy_refused).pauses(now) {
            self.restrictions.impose_wait(
                calls,
                StatedWait { until, reason: reason.clone(), ramp: None },
                now,
            );
        }
    }
}
