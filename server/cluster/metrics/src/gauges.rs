//! The gauges that are read from the replica's state: limits, stopped and paced keys, refused calls, and the
//! waiting queue. Each scrape takes one copy of the state and evaluates it on the scraping thread.
//!
//! Gauges of replicated state are equal on all nodes. Only the leader has waiting requests.
//!
//! A key is stopped if it gets no permits, for example during a pause, and paced if it gets
//! permits at a reduced rate.

mod encoding;
mod fullest;
mod given_up;
mod jobs;
mod queues;
mod templates;

use std::{collections::BTreeSet, fmt};

use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, registry::Unit};
use tollgate_limiter::{FailureRate, Label, Nanos, PaceStatus, Resource, ResourceFigures, ResourceName};
use tollgate_monitor::{Figures, ProxyReport};
use tollgate_replica::{
    handle::{ReplicaHandle, Status},
    members::NodeId,
};

use self::{
    encoding::gauge,
    fullest::{FullestLimits, LimitGauge},
    given_up::GivenUpSlots,
    queues::{encode_queue, merge_instance_queues},
    templates::Templates,
};
use crate::{labels::reason_label, seconds, series::SERIES_MAX};

/// A Prometheus collector that computes gauges from the replica's state on each scrape.
pub struct Gauges(ReplicaHandle);

impl Gauges {
    /// Creates the gauges of this replica.
    pub fn new(replica: ReplicaHandle) -> Gauges {
        Gauges(replica)
    }
}

impl fmt::Debug for Gauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gauges").finish_non_exhaustive()
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let status = self.0.status().borrow().clone();
        encode_member_health(&mut encoder, &status)?;
        // If the replica does not respond, omit these gauges, so that the other metrics are still served.
        let Some(figures) = self.0.figures() else { return Ok(()) };
        encode(&mut encoder, figures)
    }
}

/// Every node reports the health of all members, because a stalled node refuses a scraper's token.
fn encode_member_health(encoder: &mut DescriptorEncoder, status: &Status) -> fmt::Result {
    let [stalled, slow] = [&status.stalled, &status.lagging_disks]
        .map(|ids| ids.iter().map(NodeId::to_string).collect::<Vec<_>>());
    let help = "1 for each member that has stopped applying the log, as far as this node knows";
    gauge(encoder, "member_stalled", help, None, stalled.iter().map(|id| ([("member", id.as_str())], 1)))?;
    let help = "1 for each member whose fsync keeps taking longer than the election timeout, and far longer than the others'";
    gauge(encoder, "member_disk_slow", help, None, slow.iter().map(|id| ([("member", id.as_str())], 1)))
}

/// Writes the gauges of the resources. `figures` is the copy of the replica's state.
fn encode(encoder: &mut DescriptorEncoder, figures: Figures) -> fmt::Result {
    let (gauges, templates) = collect_resources(&figures);
    encode_failures(encoder, &figures)?;
    let stopped = figures
        .stopped_consumers
        .iter()
        .map(|(resource, consumer)| ([("resource", resource.as_str()), ("consumer", consumer.as_str())], 1));
    let help =
        "1 while a ceiling or another budget's reserve keeps denying the consumer's direct calls or jobs";
    gauge(encoder, "consumer_stopped", help, None, stopped)?;
    let Figures { resources, waiting, jobs, proxies, .. } = figures;
    let jobs = jobs::by_series(jobs, &resources);
    let waiting = merge_instance_queues(waiting, &resources);
    // Drop the snapshot early. It is copy-on-write, so the replica must clone the data that it changes while
    // the snapshot exists.
    drop(resources);

    gauges.limits.encode(encoder)?;
    gauges.given_up.encode(encoder)?;
    templates.encode(encoder)?;
    encode_stopped(encoder, &gauges.stopped)?;
    encode_paced(encoder, &gauges.paced)?;
    let help = "Longest wait of the calls that the vendor refused while it accepts other calls; 0 if the refused calls are only paced";
    encode_waits(encoder, "refused_calls_wait", help, gauges.refused_waits)?;
    let help = "Time left until calls to a resource resume, while the vendor has asked all calls to wait";
    encode_waits(encoder, "vendor_wait", help, gauges.vendor_waits)?;
    encode_proxies(encoder, &proxies)?;
    jobs::encode(encoder, jobs)?;
    encode_queue(encoder, waiting)
}

/// Collects the figures of all resources. Instances have no gauges of their own, and are merged into their
/// templates.
fn collect_resources(figures: &Figures) -> (ResourceGauges, Templates) {
    let Figures { resources, tally, proxies, now, .. } = figures;
    let failing: BTreeSet<_> = tally.with_failed_calls(*now).map(|(name, _)| name).collect();
    let upstreams = proxies.iter().flat_map(|report| &report.upstreams);
    let upstreams_with_failures: Vec<_> =
        upstreams.filter(|upstream| upstream.failing_tenant_count > 0).collect();

    let mut gauges = ResourceGauges::default();
    let mut templates = Templates::default();
    for resource in resources.figures() {
        gauges.given_up.add(&resource.name, resources);
        match (&resource.template, resources.definition(&resource.name)) {
            // An instance, which proxies call a tenant.
            (Some(_), Some(definition)) => {
                let has_failed_calls = failing.contains(&resource.name)
                    || upstreams_with_failures
                        .iter()
                        .any(|upstream| upstream.failure_of_tenant(&resource.name).is_some());
                templates.add_instance(resource, definition, has_failed_calls);
            }
            // A template. Only templates have rules for instances.
            (None, Some(Resource { instances: Some(rules), .. })) => templates.add(resource, rules.max),
            _ => gauges.add(resource),
        }
    }
    for template in templates.figures() {
        gauges.add(template);
    }
    (gauges, templates)
}

/// The figures of all resources, grouped by the gauge that shows them.
#[derive(Default)]
struct ResourceGauges {
    limits: FullestLimits,
    given_up: GivenUpSlots,
    stopped: Vec<StoppedKey>,
    paced: Vec<PacedKey>,
    /// For each resource, the longest remaining pause that affects only some calls, such as the calls of one
    /// operation.
    refused_waits: Vec<(ResourceName, Nanos)>,
    /// For each resource, the remaining time of a pause that the vendor has imposed on all calls.
    vendor_waits: Vec<(ResourceName, Nanos)>,
}

struct StoppedKey {
    resource: ResourceName,
    key: Label,
    reason: &'static str,
}

struct PacedKey {
    resource: ResourceName,
    key: Label,
    pace: PaceStatus,
}

impl ResourceGauges {
    fn add(&mut self, resource: ResourceFigures) {
        let name = resource.name;
        if let Some(wait) = resource.refused_wait {
            self.refused_waits.push((name.clone(), wait));
        }
        if let Some(wait) = resource.vendor_wait {
            self.vendor_waits.push((name.clone(), wait));
        }
        for (limit, period) in resource.limits {
            for figures in limit.counters {
                self.limits.add(LimitGauge {
                    resource: name.clone(),
                    limit: limit.limit.clone(),
                    figures,
                    period,
                });
            }
        }
        for (key, reason) in resource.stopped {
            self.stopped.push(StoppedKey { resource: name.clone(), key, reason: reason_label(&reason) });
        }
        for (key, pace) in resource.paced {
            self.paced.push(PacedKey { resource: name.clone(), key, pace });
        }
    }
}

fn encode_stopped(encoder: &mut DescriptorEncoder, stopped: &[StoppedKey]) -> fmt::Result {
    let mut series = Vec::new();
    for StoppedKey { resource, key, reason } in stopped.iter().take(SERIES_MAX) {
        let labels = [("resource", resource.as_str()), ("key", key.as_str()), ("reason", *reason)];
        series.push((labels, 1));
    }
    let help = "1 while no permits are granted for a key of a resource, with the reason as a label";
    gauge(encoder, "stopped", help, None, series)
}

fn encode_paced(encoder: &mut DescriptorEncoder, paced: &[PacedKey]) -> fmt::Result {
    let mut ratios = Vec::new();
    let mut accepted_rates = Vec::new();
    for PacedKey { resource, key, pace } in paced.iter().take(SERIES_MAX) {
        let labels = [("resource", resource.as_str()), ("key", key.as_str())];
        ratios.push((labels, pace_ratio(pace)));
        if let Some(millionths) = pace.accepted {
            accepted_rates.push((labels, millionths as f64 / 1e6));
        }
    }

    let help =
        "Fraction of the full rate at which permits are granted; present only while a key is slowed down";
    gauge(encoder, "pace_ratio", help, None, ratios)?;
    let help = "Estimate of the rate that the vendor accepts, after it has refused calls; present only while a key is slowed down";
    gauge(encoder, "pace_accepted_per_second", help, None, accepted_rates)
}

/// Writes the gauges that say whether callers fail, for resources and templates.
fn encode_failures(encoder: &mut DescriptorEncoder, figures: &Figures) -> fmt::Result {
    let ratio = |rate: FailureRate| rate.failed as f64 / rate.calls.max(rate.failed).max(1) as f64;
    let mut ratios = Vec::new();
    for (name, counts) in figures.tally.with_failed_calls(figures.now) {
        let has_own_series = figures.resources.series_name(name) == name;
        if has_own_series && ratios.len() < SERIES_MAX {
            ratios.push((
                [("resource", name.as_str())],
                ratio(counts.half_minute).max(ratio(counts.five_minutes)),
            ));
        }
    }
    let help = "Share of the calls whose last try has failed, in the last minute or the last 5 minutes, whichever is higher; present only while there are such calls";
    gauge(encoder, "failure_ratio", help, None, ratios)?;

    let help = "1 if a full limit has denied a direct call since the resource's last grant, within about 5 minutes; only on the leader";
    let denying = figures.denying.iter().map(|name| ([("resource", name.as_str())], 1));
    gauge(encoder, "denies_direct_calls", help, None, denying)?;

    // Two limits of one resource can have the same reason, and share a series.
    let reached: BTreeSet<_> = figures
        .reached_bounds
        .iter()
        .map(|reached| (reached.resource.as_str(), reached.bound.reason()))
        .collect();
    let series =
        reached.into_iter().map(|(resource, reason)| ([("resource", resource), ("reason", reason)], 1));
    let help = "1 once requests have failed for a minute at a bound on stored state, such as max_scope_values; the reason is that of their error; only on the leader";
    gauge(encoder, "bound_reached", help, None, series)
}

fn encode_proxies(encoder: &mut DescriptorEncoder, proxies: &[ProxyReport]) -> fmt::Result {
    let mut failing_tenants = Vec::new();
    let mut problems = Vec::new();
    let mut working = Vec::new();
    for report in proxies {
        for upstream in &report.upstreams {
            let proxy = ("proxy", report.address.as_str());
            let resource = ("resource", upstream.resource.as_str());
            if upstream.resource.is_template() && failing_tenants.len() < SERIES_MAX {
                failing_tenants.push(([proxy, resource], upstream.failing_tenant_count));
            }
            if upstream.problem.is_empty() {
                working.push([proxy, resource, ("state", "WORKING")]);
            } else {
                problems.push([proxy, resource, ("state", upstream.problem.as_str())]);
            }
        }
    }

    let help = "Tenants of a template for which a proxy cannot get an OAuth access token";
    gauge(encoder, "failing_tenants", help, None, failing_tenants)?;

    // Problems come first, so that they are kept if there are too many series.
    let series = problems.into_iter().chain(working).take(SERIES_MAX).map(|labels| (labels, 1));
    let help = "1 for each proxy upstream known to the leader; the state label is WORKING, GONE or the code of a problem";
    gauge(encoder, "proxied_upstream", help, None, series)
}

/// Writes a gauge of wait times by resource. Keeps only the longest waits if there are too many series.
fn encode_waits(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    mut waits: Vec<(ResourceName, Nanos)>,
) -> fmt::Result {
    waits.sort_by_key(|(_, wait)| std::cmp::Reverse(*wait));
    let waits = waits.iter().take(SERIES_MAX);
    let waits = waits.map(|(resource, wait)| ([("resource", resource.as_str())], seconds(*wait)));
    gauge(encoder, name, help, Some(&Unit::Seconds), waits)
}

/// The fraction of the full rate at which permits are granted.
fn pace_ratio(pace: &PaceStatus) -> f64 {
    pace.rate as f64 / pace.full_rate.max(1) as f64
}
