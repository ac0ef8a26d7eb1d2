//! Compares a resource's vendor API keys by how much capacity they have left, so that `choose_key` can pick
//! the least used key.
//!
//! A key's headroom is the smallest fraction `available / amount`, before the debit, among the enforced
//! per-key limits that apply to the request. Fractions are compared exactly, in whole units as usage reports
//! show them. Other limits are the same for all keys. If no such limit is enforced, the shadow limits decide,
//! so that they see the keys that they would choose when enforced.

use super::{Demand, Limits};
use crate::model::{Limit, LogVersion, Scope, Stamp};

/// The fraction of a limit that is available.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Headroom {
    available: u64,
    amount: u64,
}

impl Headroom {
    /// The headroom (available fraction) of a key whose per-key limits are unused.
    const FULL: Headroom = Headroom { available: 1, amount: 1 };

    /// The smallest available fraction among the per-key limits of the key for which `demands` were computed.
    pub(crate) fn of(limits: &Limits, demands: &[Demand], log_version: LogVersion, now: Stamp) -> Headroom {
        let mut least = Headroom::least_among(limits, demands, |limit| !limit.shadow, now);
        if least.is_none() && log_version >= LogVersion::SHADOW_PREDICTS_ENFORCING {
            least = Headroom::least_among(limits, demands, Limit::is_on_trial, now);
        }
        least.unwrap_or(Headroom::FULL)
    }

    fn least_among(
        limits: &Limits,
        demands: &[Demand],
        is_selected: fn(&Limit) -> bool,
        now: Stamp,
    ) -> Option<Headroom> {
        let mut least = None;
        for demand in demands {
            let limit = &limits.effective.limits[demand.limit];
            if limit.scope != Scope::Key || !is_selected(limit) {
                continue;
            }
            // Room that is too small for the request counts as none, and so does an overdrawn counter.
            let available =
                if demand.fits { limits.available(demand, now).max(0).cast_unsigned() } else { 0 };
            let share =
                Headroom { available, amount: limits.amount(demand.limit, &demand.scope_value, now.cluster) };
            let least = least.get_or_insert(Headroom::FULL);
            if least.exceeds(share) {
                *least = share;
            }
        }
        least
    }

    /// Whether `self` is the greater fraction. The comparison is exact: a/b > c/d if and only if a·d > c·b,
    /// and products of two 64-bit numbers fit in 128 bits.
    pub(crate) fn exceeds(self, other: Headroom) -> bool {
        u128::from(self.available) * u128::from(other.amount)
            > u128::from(other.available) * u128::from(self.amount)
    }
}
