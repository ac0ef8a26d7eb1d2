//! Metrics of all resources. They are read from a copy on another thread, so they never delay a decision.

use super::{View, usage};
use crate::{
    Limiter,
    model::{
        DenialReason, Label, LimitFigures, LimitName, Nanos, PaceStatus, Resource, ResourceName,
        ResourceUsage, Scope, Stamp,
    },
    resource::ResourceState,
};

/// A copy-on-write snapshot of all resources.
#[derive(Clone, Debug, Default)]
pub struct ResourcesCopy {
    /// Holds only the time, the resources, the permit records and the changes of templates.
    limiter: Limiter,
}

/// A summary of a resource for metrics. Its size does not grow with the number of consumers or subjects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceFigures {
    /// The resource's name.
    pub name: ResourceName,
    /// For an instance, the name of its template.
    pub template: Option<ResourceName>,
    /// The usage of each limit in definition order, with the time that the limit takes to refill completely
    /// (`None` for slots). A limit per key lists all keys. A limit per consumer or subject lists only its
    /// most used counter, without the name.
    pub limits: Vec<(LimitFigures, Option<Nanos>)>,
    /// The keys that cannot be used regardless of their limits, each with the reason. An empty key stands for
    /// a resource without keys.
    pub stopped: Vec<(Label, DenialReason)>,
    /// The keys whose permits are granted at a reduced rate because of the vendor's feedback. An empty key
    /// stands for the whole resource.
    pub paced: Vec<(Label, PaceStatus)>,
    /// Whether any circuit breaker has counted recent failures, or is restricting calls.
    pub has_circuit_failures: bool,
    /// The keys that are out of use because the vendor has rejected them, unless an operator has disabled
    /// them.
    pub rejected_keys: Vec<Label>,
    /// The vendor may refuse only a group of calls, such as those of one operation or subject. This is the
    /// longest remaining pause of any such group. Zero if the groups are only slowed down, and `None` if
    /// there are no such groups.
    pub refused_wait: Option<Nanos>,
    /// How much longer the vendor pauses every key of the resource. `None` if at least one key is not paused.
    pub vendor_wait: Option<Nanos>,
}

impl<'a> View<'a> {
    /// The name under which metrics and the history count a resource: the template's name for an instance, or
    /// else its own.
    pub fn series_name(&self, name: &'a ResourceName) -> &'a ResourceName {
        self.template_of(name).unwrap_or(name)
    }

    /// Takes a cheap copy of all resources, to be read later.
    pub fn copy_resources(&self) -> ResourcesCopy {
        let mut limiter = Limiter::new(self.limiter.log_version);
        limiter.now = self.now;
        limiter.resources = self.limiter.resources.clone();
        limiter.permits = self.limiter.permits.only_records();
        limiter.catalog = self.limiter.catalog.only_templates();
        ResourcesCopy { limiter }
    }
}

impl ResourcesCopy {
    /// The summary of each resource, in name order.
    pub fn figures(&self) -> impl Iterator<Item = ResourceFigures> {
        self.limiter.resources.iter().map(|state| figures(state, self.limiter.now))
    }

    /// The summary of an instance that was removed because it was idle. `None` if the name exists, or matches
    /// no template.
    pub fn figures_of_removed_instance(&self, name: &ResourceName) -> Option<ResourceFigures> {
        if self.limiter.resources.get(name).is_some() {
            return None;
        }
        // `up_to_date_state` builds an unused instance from the template.
        Some(figures(&*self.limiter.up_to_date_state(name)?, self.limiter.now))
    }

    /// See [`View::series_name`].
    pub fn series_name<'a>(&'a self, name: &'a ResourceName) -> &'a ResourceName {
        self.limiter.view().series_name(name)
    }

    /// The definition of a resource, or of an instance that exists.
    pub fn definition(&self, name: &ResourceName) -> Option<&Resource> {
        self.limiter.definition(name)
    }

    /// The number of held slots of a resource.
    pub fn held_slots(&self, name: &ResourceName) -> u64 {
        let Some(state) = self.limiter.resources.get(name) else { return 0 };
        let held = (0..state.limits.states().len()).flat_map(|limit_index| {
            self.limiter.held_slots_of_limit(state, limit_index, self.limiter.now.cluster)
        });
        held.count() as u64
    }

    /// For each concurrency limit of a resource, the number of slots that calls hold which were given up.
    pub fn given_up_slots(&self, name: &ResourceName) -> Vec<(&LimitName, u64)> {
        let Some(state) = self.limiter.resources.get(name) else { return Vec::new() };
        let mut by_limit = Vec::new();
        for (index, limit) in state.definition().limits.iter().enumerate() {
            if limit.kind.concurrency().is_some() {
                let held = self.limiter.held_slots_of_limit(state, index, self.limiter.now.cluster);
                by_limit.push((&limit.name, held.filter(|slot| slot.free_in.is_some()).count() as u64));
            }
        }
        by_limit
    }

    /// The full usage of one resource, as [`View::usage`] returns it.
    pub fn usage(
        &self,
        name: &ResourceName,
        max_scope_values: usize,
        max_held: usize,
    ) -> Option<ResourceUsage> {
        self.limiter.view().usage(name, None, max_scope_values, max_held)
    }
}

/// Summarises one resource for metrics.
fn figures(state: &ResourceState, now: Stamp) -> ResourceFigures {
    // The effective definition has its limits lowered to the amounts that the vendor reports.
    let definition = state.definition();
    // A resource without keys is checked once, with an empty key.
    let only_empty_key = [Label::default()];
    let keys = if definition.keys.is_empty() { &only_empty_key[..] } else { &definition.keys[..] };
    let health = &state.health;
    let stopped = health.stopped_keys(definition, keys, now.cluster);
    let conditions = health.vendor_conditions(definition, now.cluster);
    let refused = health.refused_calls(now.cluster).into_iter();
    let group_pauses =
        refused.map(|refused| refused.pause.and_then(|pause| pause.left).unwrap_or(Nanos::ZERO));

    ResourceFigures {
        rejected_keys: health.rejected_keys(definition, &conditions, now.cluster),
        name: definition.name.clone(),
        template: state.origin.template().cloned(),
        limits: (0..state.limits.states().len())
            .map(|limit_index| limit_figures(state, limit_index, now))
            .collect(),
        stopped,
        has_circuit_failures: conditions.iter().any(|condition| condition.circuit.is_some()),
        paced: conditions
            .into_iter()
            .filter_map(|condition| Some((condition.key, condition.pace?)))
            .collect(),
        refused_wait: group_pauses.max(),
        // `None` sorts first, so a single key without a pause makes the result `None`.
        vendor_wait: keys.iter().map(|key| health.vendor_wait(key, now.cluster)).min().flatten(),
    }
}

/// Returns the usage of one limit, and the time that it takes to refill completely. Names of consumers and
/// subjects are removed, so that the number of metric series stays bounded.
fn limit_figures(state: &ResourceState, limit_index: usize, now: Stamp) -> (LimitFigures, Option<Nanos>) {
    let limit = &state.definition().limits[limit_index];
    let is_per_key = limit.scope == Scope::Key;
    let max_counters = if is_per_key { state.definition().keys.len() } else { 1 };
    let any_counter = |_: &Label| true;
    let mut figures = usage::figures(state, limit_index, &any_counter, max_counters, now);
    if !is_per_key {
        for counter in &mut figures.counters {
            counter.scope_value = Label::default();
        }
    }
    (figures, limit.kind.full_refill_time())
}
