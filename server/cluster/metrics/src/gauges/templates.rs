//! Merges the gauges of all instances into their template's gauges, so that the number of Prometheus series
//! does not grow with the instances.
//!
//! Most gauges show the worst instance: the highest utilisation, the most reduced rate, or the longest wait.
//! But one blocked instance must not make the whole template look blocked. So a template's keys count as
//! stopped (unusable whatever their limits allow) only if the template itself is stopped, and it shows a
//! pause by the vendor only if every instance is paused.

use std::{collections::BTreeMap, fmt};

use prometheus_client::encoding::DescriptorEncoder;
use tollgate_limiter::{CounterFigures, Label, PaceStatus, Resource, ResourceFigures, ResourceName};

use super::{encoding::gauge, fullest::share_in_use, pace_ratio};
use crate::{labels::reason_label, series::SERIES_MAX};

/// The merged figures of all templates.
#[derive(Default)]
pub(super) struct Templates(BTreeMap<ResourceName, Template>);

struct Template {
    figures: ResourceFigures,
    max_instances: u32,
    instances: u64,
    /// The number of instances with failed calls or circuit breaker failures.
    failing: u64,
    /// The number of instances without a usable key, by reason.
    stopped_by_reason: BTreeMap<&'static str, u64>,
}

impl Templates {
    /// Adds a template. Its name sorts before the names of its instances, so it is added first.
    pub fn add(&mut self, figures: ResourceFigures, max_instances: u32) {
        let template =
            Template { figures, max_instances, instances: 0, failing: 0, stopped_by_reason: BTreeMap::new() };
        self.0.insert(template.figures.name.clone(), template);
    }

    /// Adds an instance to its template. Skips an instance whose template was just deleted.
    pub fn add_instance(&mut self, instance: ResourceFigures, definition: &Resource, has_failed_calls: bool) {
        let Some(template) = instance.template.as_ref().and_then(|name| self.0.get_mut(name)) else { return };
        template.failing += u64::from(has_failed_calls || instance.has_circuit_failures);
        // Count the instance as stopped only if all its API keys are stopped. Use the first key's reason.
        if let Some((_, reason)) = instance.stopped.first()
            && instance.stopped.len() >= definition.keys.len()
        {
            *template.stopped_by_reason.entry(reason_label(reason)).or_default() += 1;
        }
        template.merge(instance);
    }

    /// The figures of each template, with those of its instances merged in.
    pub fn figures(&self) -> impl Iterator<Item = ResourceFigures> {
        self.0.values().map(|template| template.figures.clone())
    }

    /// Encodes the gauges that count instances.
    pub fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut instances = Vec::new();
        let mut max = Vec::new();
        let mut failing = Vec::new();
        let mut stopped = Vec::new();
        for (name, template) in self.0.iter().take(SERIES_MAX) {
            let resource = ("resource", name.as_str());
            instances.push(([resource], template.instances));
            max.push(([resource], u64::from(template.max_instances)));
            failing.push(([resource], template.failing));
            for (reason, count) in &template.stopped_by_reason {
                stopped.push(([resource, ("reason", *reason)], *count));
            }
        }

        gauge(encoder, "instances", "Number of instances of a template", None, instances)?;

        gauge(encoder, "instances_max", "Maximum number of instances of a template", None, max)?;

        let help = "Instances of a template with failed calls in the last 5 minutes, a circuit that is not closed, or no OAuth access token";
        gauge(encoder, "instances_failing", help, None, failing)?;

        let help =
            "Instances of a template that grant nothing although their limits may have room, by reason";
        gauge(encoder, "instances_stopped", help, None, stopped)
    }
}

impl Template {
    fn merge(&mut self, instance: ResourceFigures) {
        let merged = &mut self.figures;
        for (limit, _period) in instance.limits {
            // An instance may still have a limit that was just removed from its template.
            let Some((merged_limit, _period)) =
                merged.limits.iter_mut().find(|(known, _)| known.limit == limit.limit)
            else {
                continue;
            };
            for counter in limit.counters {
                keep_fullest(&mut merged_limit.counters, counter);
            }
        }
        for (key, pace) in instance.paced {
            keep_slowest(&mut merged.paced, key, pace);
        }
        // `refused_wait` pauses only a group of calls, such as those of one operation. Show the longest such
        // pause.
        merged.refused_wait = merged.refused_wait.max(instance.refused_wait);
        // `vendor_wait` pauses a whole instance. `None` sorts before any wait, so one instance without a
        // pause clears it.
        let is_first_instance = self.instances == 0;
        merged.vendor_wait = if is_first_instance {
            instance.vendor_wait
        } else {
            merged.vendor_wait.min(instance.vendor_wait)
        };
        self.instances += 1;
    }
}

/// Adds `counter` to the list. If the list already has a counter for the same key, keeps the counter with the
/// higher utilisation.
fn keep_fullest(counters: &mut Vec<CounterFigures>, counter: CounterFigures) {
    match counters.iter_mut().find(|known| known.scope_value == counter.scope_value) {
        Some(known) if share_in_use(known) < share_in_use(&counter) => *known = counter,
        Some(_) => {}
        None => counters.push(counter),
    }
}

/// Adds a key's reduced rate (`pace`) to the list. If the key is already listed, keeps the rate that is
/// reduced more.
fn keep_slowest(paces: &mut Vec<(Label, PaceStatus)>, key: Label, pace: PaceStatus) {
    match paces.iter_mut().find(|(known, _)| *known == key) {
        Some((_, known)) if pace_ratio(known) > pace_ratio(&pace) => *known = pace,
        Some(_) => {}
        None => paces.push((key, pace)),
    }
}
