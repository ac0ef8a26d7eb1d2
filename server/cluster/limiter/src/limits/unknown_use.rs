//! Accounts for the calls that a cluster may have granted after its backup.
//!
//! The vendor has counted those calls, but the restored counters have not. The time from the backup to the
//! restore is the *gap*. Each limit is protected in one of two ways:
//!
//! * A *debit* counts the worst case as used. Suppose that a resource has a daily quota, and also allows 100
//!   calls per 10 s. A gap of one minute touches at most seven such windows, so 700 calls are debited from
//!   the daily quota.
//! * A *pause* stops the whole resource until the unknown calls no longer count against the limit. It is
//!   needed if the worst case is unknown, or would use up the limit. In the example, the limit of 100 calls
//!   needs a pause of about 10 s.

use super::{Counters, Limits, Scoped, limit::counter_params_of};
use crate::{
    counter::{RateCounter, Slots, counts_for, counts_since, most_within},
    model::{Label, Limit, Nanos, Resource, Scope, Stamp, WallTime},
};

/// How a restore accounted for the calls of one resource that are missing from the backup.
pub(crate) struct UnknownUse {
    /// The number of limits that were debited.
    pub limits_debited: u64,
    /// How long the resource must be paused because of the limits that could not be debited.
    pub pause: Nanos,
}

impl Limits {
    /// Empties all concurrency limits, so that no permit holds a slot.
    pub(crate) fn free_slots(&mut self) {
        for (limit, state) in self.effective.limits.iter().zip(&mut self.states) {
            let of_shares = state.shares.iter_mut().map(|share| &mut share.used);
            for counters in of_shares.chain([&mut state.counters]) {
                if let Counters::Slots(slots) = counters {
                    // A resource-wide limit keeps its one counter. Other scopes start without any.
                    *slots = Scoped::from_counter((limit.scope == Scope::Resource).then(Slots::default));
                }
            }
        }
    }

    /// How long calls that were granted until now can count against any enforced limit.
    pub(crate) fn use_counts_for(&self, now: WallTime) -> Nanos {
        self.enforced().map(|limit_index| self.call_counts_for(limit_index, now)).max().unwrap_or(Nanos::ZERO)
    }

    /// After a restore, debits each limit with the most that the old cluster could have granted during the
    /// last `gap`. For limits where that amount is unknown, the result says how long to pause the resource
    /// instead.
    pub(crate) fn debit_unknown_use(&mut self, gap: Nanos, now: Stamp) -> UnknownUse {
        // Compute the debits on copies first, because the length of the pause decides which of them are
        // needed.
        let mut pause = Nanos::ZERO;
        let mut debited = Vec::new();
        for limit_index in self.enforced() {
            match self.with_debit(limit_index, gap, now) {
                Some(counters) => debited.push((limit_index, counters)),
                None => pause = pause.max(self.call_counts_for(limit_index, now.wall)),
            }
        }

        // A limit needs no debit if the unknown calls stop counting against it during the pause.
        let mut limits_debited = 0;
        for (limit_index, counters) in debited {
            if self.call_counts_for(limit_index, now.wall) > pause {
                self.states[limit_index].counters = Counters::Rate(counters);
                limits_debited += 1;
            }
        }
        UnknownUse { limits_debited, pause }
    }

    /// The positions of all limits except shadow limits, which only count and never deny.
    fn enforced(&self) -> impl Iterator<Item = usize> {
        (0..self.states.len()).filter(|limit_index| !self.effective.limits[*limit_index].shadow)
    }

    /// How long a past call keeps counting against the limit at `limit_index`.
    ///
    /// The limit in force can be lower than the one that the operator wrote (`written_definition`), if the
    /// vendor has reported a lower one. Its bucket may then refill more slowly, so this returns the longer of
    /// the two times.
    fn call_counts_for(&self, limit_index: usize, now: WallTime) -> Nanos {
        let defined = self.written_definition();
        let as_defined = counts_for(counter_params_of(defined, &defined.limits[limit_index]), now);
        counts_for(self.counter_params(limit_index), now).max(as_defined)
    }

    /// Returns a copy of the counters of the limit at `limit_index`, debited with the most that may have been
    /// granted during the last `gap`. Returns `None` if that amount has no bound, could exhaust the limit, or
    /// cannot be assigned to counters.
    fn with_debit(&self, limit_index: usize, gap: Nanos, now: Stamp) -> Option<Scoped<RateCounter>> {
        let limit = &self.effective.limits[limit_index];
        let params = self.counter_params(limit_index);
        let Counters::Rate(counters) = &self.states[limit_index].counters else { return None };
        // Ignore the part of the gap whose calls no longer count, such as the time before a daily quota's
        // reset.
        let gap = counts_since(params, now.wall).map_or(gap, |since| gap.min(since));
        let bound = worst_case_use(self.written_definition(), limit, gap)?;
        let may_be_used_up = bound >= limit.kind.amount();
        if may_be_used_up {
            return None;
        }
        // Choose the counters to debit. Any key may have made the calls, so each gets the full debit. The
        // empty label names the only counter of a limit that is not split by keys.
        let whole_resource = [Label::default()];
        let scope_values = match limit.scope {
            Scope::Key if !self.effective.keys.is_empty() => &self.effective.keys[..],
            Scope::Resource | Scope::Key => &whole_resource[..],
            // Consumers and subjects that first appeared after the backup are unknown, so they cannot be
            // debited.
            Scope::Consumer | Scope::Subject => return None,
        };
        let mut counters = counters.clone();
        for scope_value in scope_values {
            let counter = counters.get_or_insert(scope_value, || RateCounter::fresh(params, now));
            // This fails only for a limit whose window starts with the first call, and not at a fixed time,
            // if the unknown calls could belong to different windows.
            let is_debited = counter.debit_past(params, bound, gap, now);
            if !is_debited {
                return None;
            }
        }
        Some(counters)
    }
}

/// The most that one counter of `limit` can be debited within `span`. Each limit of the resource may cap that
/// amount, and the lowest cap applies. `None` if there is no cap.
fn worst_case_use(resource: &Resource, limit: &Limit, span: Nanos) -> Option<u64> {
    resource.limits.iter().filter_map(|short| most_use_allowed_by(resource, short, limit, span)).min()
}

/// Uses the limit `short` to compute an upper bound on what one counter of the limit `long` can be debited
/// within `span`. For example, a limit of 100 calls per 10 s also bounds how much of a daily quota is used in
/// a minute.
///
/// Returns `None` unless `short` applies to every call that `long` applies to, and both count the calls'
/// cost. A dimension, such as LLM tokens, has no bound: a call is granted on an estimate, and its release can
/// correct that estimate to any amount.
fn most_use_allowed_by(resource: &Resource, short: &Limit, long: &Limit, span: Nanos) -> Option<u64> {
    let both_count_cost = short.dimension.is_none() && long.dimension.is_none();
    let short_caps_long =
        !short.shadow && !short.catch_all && both_count_cost && covers_operations(short, long);
    if !short_caps_long {
        return None;
    }
    // How many counters of `short` let calls through to one counter of `long`.
    let counters = match (short.scope, long.scope) {
        (Scope::Resource, _) | (Scope::Key, Scope::Key) => 1,
        (Scope::Key, _) => resource.keys.len().max(1) as u64,
        (Scope::Consumer | Scope::Subject, _) => return None,
    };
    Some(most_within(counter_params_of(resource, short), span)?.saturating_mul(counters))
}

/// Whether `short` applies to all operations of `long`. A limit that lists no operations applies to all.
fn covers_operations(short: &Limit, long: &Limit) -> bool {
    if short.operations.is_empty() {
        return true;
    }
    !long.operations.is_empty()
        && short.excluded_operations.iter().all(|pattern| long.excluded_operations.contains(pattern))
        && long.operations.iter().all(|pattern| short.operations.contains(pattern))
}
