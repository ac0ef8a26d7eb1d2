//! Compares a resource's vendor API keys by how much capacity they have left, so that `choose_key` can pick
//! the least used key.
//!
//! A key's headroom is the smallest fraction `available / amount`, before the debit, among the enforced
//! per-key limits that apply to the request. Fractions are compared exactly, in whole units as usage reports
//! show them. Other limits are the same for all keys, and shadow limits never deny, so both are ignored.

use super::{evaluate::available, request::Demand};
use crate::{
    model::{Scope, Stamp},
    state::ResourceState,
};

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
    pub(crate) fn of(state: &ResourceState, demands: &[Demand], now: Stamp) -> Headroom {
        let mut least = Headroom::FULL;
        for demand in demands {
            let limit = &state.effective.limits[demand.limit];
            if limit.scope != Scope::Key || limit.shadow {
                continue;
            }
            // An overdrawn counter has a negative amount available. Treat that as zero, since the request
            // does not fit either way.
            let available = u64::try_from(available(state, demand, now)).unwrap_or(0);
            let share =
                Headroom { available, amount: state.amount(demand.limit, &demand.scope_value, now.cluster) };
            if least.exceeds(share) {
                least = share;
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
