//! Ends the old inference when the log version rises, or when an older backup is restored.

use crate::{
    health::{Health, restrictions::scope::StatedWait},
    limits::Limits,
    model::ClusterTime,
};

impl Health {
    /// Ends the reduced rates and the usable slots that the limiter has inferred. Pauses run to their end,
    /// because the vendor may have asked for them.
    pub(crate) fn upgrade(&mut self, limits: &mut Limits, now: ClusterTime) {
        self.conditions.drop_legacy_restrictions();
        limits.drop_legacy_reductions();
        for (calls, until, reason) in std::mem::take(&mut self.legacy_refused).pauses(now) {
            self.restrictions.impose_wait(
                calls,
                StatedWait { until, reason: reason.clone(), ramp: None },
                now,
            );
        }
    }
}
