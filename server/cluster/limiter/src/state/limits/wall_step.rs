//! Tells the counters of calendar windows that the wall time has stepped back.

use crate::{
    counter::{CounterParams, RateCounter, WallStep},
    model::LimitKind,
    state::{Counters, ResourceState, Scoped, counter_params_of},
};

impl ResourceState {
    pub(crate) fn step_wall_back(&mut self, step: WallStep) {
        for (limit, state) in self.effective.limits.iter().zip(&mut self.limits) {
            // The shares of a limit have the same windows as the limit.
            let params = counter_params_of(&self.effective, limit);
            let of_shares = state.shares.iter_mut().map(|share| &mut share.used);
            for counters in of_shares.chain([&mut state.counters]) {
                if let Counters::Rate(counters) = counters {
                    counters.step_wall_back(params, step);
                }
            }
            for share in &mut state.shares {
                share.reserve_used.step_wall_back(params, step);
            }
            if let Some(by_consumer) = state.by_consumer.get_mut() {
                by_consumer.step_wall_back(params, step);
            }
        }
        for dropped in &mut self.dropped_limits {
            dropped.step_wall_back(step);
        }
    }
}

impl<K: Ord + Clone + Default> Scoped<RateCounter, K> {
    pub(in crate::state) fn step_wall_back(&mut self, params: CounterParams, step: WallStep) {
        if matches!(params.kind, LimitKind::FixedWindow(_)) {
            *self = self.map_each(|_, counter| counter.after_step_back(params, step));
        }
    }
}
