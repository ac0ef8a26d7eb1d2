//! Changes the definition of a resource, and carries the state of its limits over.
//!
//! An edit must not refill a limit, because the vendor still counts the earlier calls. So each new limit
//! inherits the *use* (the consumed amount) of its *predecessor*, the matching limit in the old definition.
//! `update` calls `redefine`, which finds the predecessors and calls `redefine_from` to replace the
//! definition. `carry_over.rs` converts the counters.
//!
//! A limit stays tightened unless the edit changes it. `generation` is the revision number of the new
//! definition.

mod carry_over;
pub(super) mod past_use;
mod take_over;

use self::past_use::PastUse;
use super::{Counters, Limits, limit::counter_params_of};
use crate::{
    apply::LogPoint,
    collections::{LazyDefault, Shared},
    model::{LogVersion, Nanos, Resource},
};

impl Limits {
    /// Applies an operator's edit. It calls `redefine`, and from log version 5 on also debits new or changed
    /// limits with the use of the limits that they replace.
    pub(crate) fn update(&mut self, definition: Resource, generation: u64, at: LogPoint) {
        // Take the use by programs outside Tollgate out of the counters during the edit, so that it stays
        // refundable.
        let by_others = self.set_aside_use_by_others(&definition, at.now);
        let old_uses = self.past_uses();
        let predecessors = self.written_definition().compatible_predecessors(&definition);
        self.redefine(definition, generation, at);
        if at.log_version >= LogVersion::EDITS_PRESERVE_USAGE {
            self.inherit_usage(old_uses, &predecessors, at);
        }
        self.restore_use_by_others(by_others, at);
    }

    /// Replaces the definition. A limit that stays, even under a new name, keeps its state and is never
    /// refilled. The caller has checked that it keeps its kind. A limit that was lowered to the vendor's
    /// reported amount stays lowered if its definition is unchanged.
    ///
    /// The time taken is proportional to the counters of the changed limits, except for windows that only get
    /// a new amount.
    pub(crate) fn redefine(&mut self, definition: Resource, generation: u64, at: LogPoint) {
        let predecessors = self.match_limits(&definition, at.log_version);
        let use_to_debit_again = if at.log_version >= LogVersion::NEW_ANCHORS_KEEP_ALL_USE {
            self.use_of_reanchored_windows(&definition, &predecessors)
        } else {
            Vec::new()
        };
        self.redefine_from(&predecessors, definition, generation, at);
        for (index, past) in &use_to_debit_again {
            self.count_past_use(*index, past, at);
        }
    }

    /// For each limit of `definition`, the position of its predecessor. The oldest log versions match limits
    /// only by name. Later versions also follow renames, and the newest also match concurrency limits that
    /// count the same calls.
    fn match_limits(&self, definition: &Resource, version: LogVersion) -> Vec<Option<usize>> {
        if version >= LogVersion::EDITS_PRESERVE_USAGE {
            self.written_definition().compatible_predecessors(definition)
        } else if version >= LogVersion::RENAMED_LIMITS_KEEP_THEIR_STATE {
            self.written_definition().predecessors(definition)
        } else {
            self.written_definition().positions_by_name(definition)
        }
    }

    /// The new position and the use of each window that `definition` changes to open with the first request.
    /// Converting such a window may lose some of its use.
    fn use_of_reanchored_windows(
        &self,
        definition: &Resource,
        predecessors: &[Option<usize>],
    ) -> Vec<(usize, PastUse)> {
        let mut uses = Vec::new();
        for (index, (limit, &old_index)) in definition.limits.iter().zip(predecessors).enumerate() {
            if let Some(old_index) = old_index
                && limit.kind.opens_with_first_request()
                && !self.effective.limits[old_index].kind.opens_with_first_request()
                && let Some(past) = self.past_use(old_index)
            {
                uses.push((index, past));
            }
        }
        uses
    }

    /// Replaces the definition. For each new limit, `predecessors` holds the position of the old limit whose
    /// state it inherits.
    fn redefine_from(
        &mut self,
        predecessors: &[Option<usize>],
        definition: Resource,
        generation: u64,
        at: LogPoint,
    ) {
        let old = self.written_definition().clone();

        let effective = self.with_tightened_amounts(&old, &definition, predecessors);
        let is_tightened = effective != definition;
        self.written_if_tightened = is_tightened.then(|| Shared::new(definition));

        // Carry the counters over.
        let old_tolerance = self.effective.dispatch_tolerance;
        self.install_definition(effective, predecessors, at);
        // Allow for permits that were granted under a longer tolerance.
        if at.log_version >= LogVersion::PERMITS_KEEP_DISPATCH_TOLERANCE {
            self.count_longer(old_tolerance.saturating_sub(self.effective.dispatch_tolerance));
        }
        self.generation = generation;

        let new = self.written_definition().clone();
        self.drop_obsolete_feedback(&old, &new, predecessors);
    }

    /// A copy of `new` in which each unchanged limit stays lowered to the amount that the vendor has
    /// reported.
    fn with_tightened_amounts(
        &self,
        old: &Resource,
        new: &Resource,
        predecessors: &[Option<usize>],
    ) -> Resource {
        let mut effective = new.clone();
        for (limit, old_index) in effective.limits.iter_mut().zip(predecessors) {
            if let Some(old_index) = *old_index
                && old.limits[old_index].kind == limit.kind
            {
                limit.kind = self.effective.limits[old_index].kind.clone();
            }
        }
        effective
    }

    /// Drops the state that was learned from the vendor's responses and does not apply to the definition
    /// `new`.
    fn drop_obsolete_feedback(&mut self, old: &Resource, new: &Resource, predecessors: &[Option<usize>]) {
        for ((limit, old_index), state) in new.limits.iter().zip(predecessors).zip(&mut self.states) {
            let is_new_or_changed =
                old_index.is_none_or(|old_index| old.limits[old_index].kind != limit.kind);
            if is_new_or_changed && let Some(reported) = state.reported.get_mut() {
                reported.forget_amount();
            }
        }
        self.arrivals.end_widenings();
        for limit in &mut self.states {
            limit.reduced_slots = LazyDefault::default();
        }
    }

    /// Makes past grants count for longer after the dispatch tolerance was
    /// lowered. Calls that were granted earlier may still arrive as late as the old tolerance allowed.
    fn count_longer(&mut self, lowered_by: Nanos) {
        if lowered_by.is_zero() {
            return;
        }
        for (limit, state) in self.effective.limits.iter().zip(&mut self.states) {
            let params = counter_params_of(&self.effective, limit);
            if let Counters::Rate(counters) = &mut state.counters {
                *counters = counters.map_each(|_, counter| {
                    let mut counter = counter.clone();
                    counter.count_longer(params, lowered_by);
                    counter
                });
            }
        }
    }
}
