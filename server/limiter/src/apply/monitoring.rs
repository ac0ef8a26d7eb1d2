//! The figures of all resources, for monitoring. They are read from a copy, in another thread: no decision waits for them.

use super::{Limiter, usage};
use crate::{
    model::{
        DenialReason, Label, LimitFigures, Nanos, PaceStatus, ResourceName, ResourceUsage, Scope, Stamp,
    },
    state::{Gate, ResourceState},
};

/// A copy of all resources. It shares with the state what neither has changed since.
#[derive(Clone, Debug, Default)]
pub struct ResourcesCopy {
    /// Has only the time, the resources and the records of permits.
    limiter: Limiter,
}

/// A resource in a few figures, however many counters it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceFigures {
    /// Its name.
    pub name: ResourceName,
    /// One for each limit, in the resource's order, with how long it takes until all of it is available again (of slots nobody knows).
    /// A limit that counts each key has all its keys; one that counts each consumer or subject has the fullest, without its name.
    pub limits: Vec<(LimitFigures, Option<Nanos>)>,
    /// The keys with which nothing is granted, whatever the limits say, and why; empty: the resource has no keys.
    pub stopped: Vec<(Label, DenialReason)>,
    /// The keys that are paced; empty: the resource as a whole.
    pub paced: Vec<(Label, PaceStatus)>,
    /// Whether a circuit counts failures, or is not closed.
    pub has_circuit_failures: bool,
    /// The longest wait of calls that the vendor refused while others go on; zero if they are only paced, none if there are none.
    pub refused_wait: Option<Nanos>,
    /// How much longer the vendor holds all calls, with every key; none if it does not.
    pub vendor_wait: Option<Nanos>,
}

impl Limiter {
    /// All resources, as they are at `stamp`.
    pub fn copy_resources(&self, stamp: Stamp) -> ResourcesCopy {
        let (resources, permits) = (self.resources.clone(), self.permits.copy_records());
        ResourcesCopy {
            limiter: Limiter { now: self.now.max(stamp), resources, permits, ..Limiter::default() },
        }
    }
}

impl ResourcesCopy {
    /// The figures of each resource, by name.
    pub fn figures(&self) -> impl Iterator<Item = ResourceFigures> {
        self.limiter.resources.iter().map(|state| figures(state, self.limiter.now))
    }

    /// All figures of one resource, as [`Limiter::usage`] gives them.
    pub fn usage(
        &self,
        name: &ResourceName,
        max_scope_values: usize,
        max_held: usize,
    ) -> Option<ResourceUsage> {
        self.limiter.usage(self.limiter.now, name, None, max_scope_values, max_held)
    }
}

fn figures(state: &ResourceState, now: Stamp) -> ResourceFigures {
    let definition = &state.definition;
    let whole = [Label::default()];
    let keys = if definition.keys.is_empty() { &whole[..] } else { &definition.keys[..] };
    let stopped = keys.iter().filter_map(|key| match state.gate(key, now.cluster) {
        // That is slow, and no standstill.
        Gate::Open | Gate::Shut { reason: DenialReason::Paced { .. }, .. } => None,
        Gate::Shut { reason, .. } => Some((key.clone(), reason)),
    });
    let conditions = state.conditions.describe(definition, now.cluster);
    let refused = state.refused.describe(now.cluster).into_iter();
    let waits = refused.map(|refused| refused.pause.and_then(|pause| pause.left).unwrap_or(Nanos::ZERO));
    ResourceFigures {
        name: definition.name.clone(),
        limits: (0..state.limits.len()).map(|at| limit(state, at, now)).collect(),
        stopped: stopped.collect(),
        has_circuit_failures: conditions.iter().any(|condition| condition.circuit.is_some()),
        paced: conditions
            .into_iter()
            .filter_map(|condition| Some((condition.key, condition.pace?)))
            .collect(),
        refused_wait: waits.max(),
        vendor_wait: keys.iter().map(|key| state.availability.vendor_wait(key, now.cluster)).min().flatten(),
    }
}

fn limit(state: &ResourceState, at: usize, now: Stamp) -> (LimitFigures, Option<Nanos>) {
    let limit = &state.definition.limits[at];
    let counts_keys = limit.scope == Scope::Key;
    let max = if counts_keys { state.definition.keys.len() } else { 1 };
    let mut figures = usage::figures(state, at, &|_| true, max, now);
    if !counts_keys {
        figures.counters.iter_mut().for_each(|counter| counter.scope_value = Label::default());
    }
    (figures, limit.kind.turnover())
}
