//! Prefetches the state that a batch of commands will read into the CPU cache.
//!
//! With many resources, each command usually touches a resource that is not cached. It would stall on the
//! bucket, then on the state, then on the definition and the counters. A CPU can overlap many reads if they
//! are independent. So before a batch is applied, each of these steps is read for all its commands together.
//! The values are discarded, so a field is read only for the cache line that it lies in.
//!
//! Without this, a permit takes about a third longer with 100,000 resources.

use std::{hint::black_box, mem::discriminant};

use smallvec::SmallVec;

use super::Resources;
use crate::{
    limits::Counters,
    model::{Label, ResourceName},
    resource::ResourceState,
};

/// The number of commands that are prefetched together: enough for the reads to overlap, few enough that the
/// memory is still cached when the commands are applied.
pub const READ_AHEAD: usize = 64;

/// Up to this many resources fit in the CPU cache, so prefetching them would only waste time.
const RESOURCES_THAT_FIT_IN_CACHE: usize = if cfg!(test) { 8 } else { 512 };

/// One stage of prefetching. It reads memory whose address the earlier stages have loaded.
type PrefetchStep = fn(&ResourceState);

impl Resources {
    /// Prefetches the state that acquire requests read for these resources.
    pub(crate) fn prefetch<'a>(&self, names: impl Iterator<Item = &'a ResourceName>) {
        self.run_steps(
            names,
            [read_state, read_definition_and_counters, read_name_and_limits, read_settleable],
        );
    }

    /// Prefetches the state that is needed to evict a permit of each of these resources.
    pub(crate) fn prefetch_for_eviction<'a>(&self, names: impl Iterator<Item = &'a ResourceName>) {
        self.run_steps(names, [read_state, read_name, read_settleable]);
    }

    /// Runs the prefetch `steps` on the named resources. Each step runs for all resources before the next
    /// step begins, so that their memory reads overlap.
    fn run_steps<'a, const N: usize>(
        &self,
        names: impl Iterator<Item = &'a ResourceName>,
        steps: [PrefetchStep; N],
    ) {
        if self.len() <= RESOURCES_THAT_FIT_IN_CACHE {
            return;
        }
        let names: SmallVec<_, READ_AHEAD> = names.take(READ_AHEAD).collect();
        for name in &names {
            read_text(name.as_str());
        }
        let states = self.likely_states(&names);
        for step in steps {
            for state in &states {
                step(state);
            }
        }
    }
}

/// Loads the fields of the state itself. `black_box` keeps the compiler from removing the unused reads.
fn read_state(state: &ResourceState) {
    state.limits.prefetch();
    black_box(state.permits.is_empty());
}

/// Loads the data that the state points to: the definition, the vendor's health and the counters.
fn read_definition_and_counters(state: &ResourceState) {
    let definition = state.definition();
    black_box((definition.settle_within, definition.keys.len(), definition.operation_costs.len()));
    black_box((definition.budgets.len(), definition.known_operations.others));
    let whole_resource = Label::default();
    state.health.prefetch();
    for limit in state.limits.states() {
        if let Counters::Rate(counters) = &limit.counters {
            black_box(counters.get(&whole_resource).map(discriminant));
        }
    }
}

/// Loads the data that the definition points to: the resource's name, and the limits with their names.
fn read_name_and_limits(state: &ResourceState) {
    read_name(state);
    for limit in &state.definition().limits {
        black_box((limit.shadow, limit.kind.amount(), limit.operations.len()));
        read_text(limit.name.as_str());
    }
}

fn read_name(state: &ResourceState) {
    read_text(state.definition().name.as_str());
}

/// Loads the table of the permits whose cost a release can still correct.
fn read_settleable(state: &ResourceState) {
    state.permits.prefetch();
}

/// Reads both ends, because a text may span two cache lines.
fn read_text(text: &str) {
    black_box((text.bytes().next(), text.bytes().next_back()));
}
