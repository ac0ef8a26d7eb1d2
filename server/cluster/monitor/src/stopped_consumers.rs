//! Remembers the consumers that a ceiling or another budget's reserve has stopped, for `why` and the alerts.
//!
//! A job or an hourly sync asks only now and then. So a consumer stays listed for as long as its last denied
//! request would still be denied, and no call of that kind is granted.
//!
//! If other programs have used all but the reserves, a denial names only the time of the next *probe*, a
//! single call that checks their use. Then the wait without probes counts, and a probe does not end the stop.

use std::{collections::BTreeMap, mem, sync::Arc};

use tollgate_limiter::{
    Acquire, BudgetCause, CommandOutcome, CommandResult, DenialReason, ExhaustedLimit, Label, Limiter, Nanos,
    Priority, ResourceName, Stamp,
};

use crate::{Decided, StoppedConsumer};

/// A shorter wait is that of a window that refills.
const WAIT_MIN: Nanos = Nanos::from_secs(20 * 60);

/// Fewer denials may be a test by hand.
const DENIALS_MIN: u64 = 3;

/// A probe counts as due from this wait on, because the wait is only as fresh as the last `refresh`.
const PROBE_DUE_WITHIN: Nanos = Nanos::from_secs(10);

const RESOURCES_MAX: usize = 250;
const CONSUMERS_PER_RESOURCE_MAX: usize = 16;

#[derive(Default)]
pub struct StoppedConsumers {
    stops: Stops,
    /// The consumers that a reserve has denied with a short wait since the last `refresh`, which finds out
    /// whether that wait only ends with a probe.
    candidates: Stops,
}

#[derive(Default)]
struct Stops(BTreeMap<ResourceName, BTreeMap<Label, Stop>>);

struct Stop {
    request: Arc<Acquire>,
    report: StoppedConsumer,
    /// The limit, if the request's wait only ends with a probe of it.
    probed_limit: Option<ExhaustedLimit>,
    /// Whether the consumer has had a probe since its last denial.
    had_probe: bool,
}

/// A denial that a ceiling or a reserve of a rate limit has caused.
struct BudgetDenial<'a> {
    resource: &'a ResourceName,
    exhausted: &'a ExhaustedLimit,
    report: StoppedConsumer,
}

impl StoppedConsumers {
    /// Counts a budget's denial of a direct call or a job.
    pub fn record(&mut self, decided: &Decided<'_>) {
        let Decided { acquire, result, .. } = *decided;
        let is_deferred = decided.asks_again && !decided.is_job;
        if let Ok(CommandOutcome::Granted(_)) = result {
            self.stops.forget_if_served(acquire);
            self.candidates.forget_if_served(acquire);
        } else if !is_deferred && acquire.priority != Priority::Low {
            self.count_denial(acquire, result);
        }
    }

    fn count_denial(&mut self, acquire: &Arc<Acquire>, result: &CommandResult) {
        let Some(BudgetDenial { resource, report, .. }) = describe(acquire, result) else { return };
        if report.room_in > WAIT_MIN || self.stops.get_mut(resource, &acquire.consumer).is_some() {
            self.stops.count(resource, acquire, report);
        } else if report.at_ceiling_of.is_none() {
            self.candidates.count(resource, acquire, report);
        }
    }

    /// Updates the times, and forgets the consumers that no budget stops any longer.
    pub fn refresh(&mut self, limiter: &Limiter, stamp: Stamp) {
        for (resource, stops) in &mut self.stops.0 {
            stops.retain(|_, stop| stop.refresh(limiter, stamp, resource).is_some());
        }
        self.stops.0.retain(|_, stops| !stops.is_empty());

        for (resource, candidates) in mem::take(&mut self.candidates.0) {
            for mut stop in candidates.into_values() {
                if stop.refresh(limiter, stamp, &resource).is_some_and(|wait| wait > WAIT_MIN) {
                    self.stops.insert(&resource, stop);
                }
            }
        }
    }

    /// The consumers that were denied several times, each with its resource.
    pub fn iter(&self) -> impl Iterator<Item = (&ResourceName, &StoppedConsumer)> {
        let all = self
            .stops
            .0
            .iter()
            .flat_map(|(resource, stops)| stops.values().map(move |stop| (resource, &stop.report)));
        all.filter(|(_, report)| report.denied >= DENIALS_MIN)
    }
}

impl Stops {
    fn get_mut(&mut self, resource: &ResourceName, consumer: &Label) -> Option<&mut Stop> {
        self.0.get_mut(resource)?.get_mut(consumer)
    }

    fn count(&mut self, resource: &ResourceName, denied: &Arc<Acquire>, report: StoppedConsumer) {
        let request = denied.clone();
        let Some(stop) = self.get_mut(resource, &denied.consumer) else {
            return self.insert(resource, Stop { request, report, probed_limit: None, had_probe: false });
        };
        stop.request = request;
        stop.report = StoppedConsumer { denied: stop.report.denied + 1, ..report };
        stop.had_probe = false;
    }

    /// Adds a stop, unless its consumer is listed or a bound is reached.
    fn insert(&mut self, resource: &ResourceName, stop: Stop) {
        if self.0.len() < RESOURCES_MAX || self.0.contains_key(resource) {
            let stops = self.0.entry(resource.clone()).or_default();
            if stops.len() < CONSUMERS_PER_RESOURCE_MAX {
                stops.entry(stop.request.consumer.clone()).or_insert(stop);
            }
        }
    }

    /// A consumer is not stopped if only its costliest calls are denied, or if it needs no more calls than
    /// the probes.
    fn forget_if_served(&mut self, granted: &Acquire) {
        if let Some(stops) = self.0.get_mut(&granted.resource)
            && let Some(stop) = stops.get_mut(&granted.consumer)
            && (&stop.request.operation, &stop.request.subject) == (&granted.operation, &granted.subject)
        {
            if stop.awaited_probe().is_some() && stop.report.room_in <= PROBE_DUE_WITHIN {
                stop.had_probe = true;
            } else {
                stops.remove(&granted.consumer);
            }
        }
    }
}

impl Stop {
    /// The limit whose probe the denied request waits for.
    fn awaited_probe(&self) -> Option<&ExhaustedLimit> {
        self.probed_limit.as_ref().filter(|_| !self.had_probe)
    }

    /// Updates the report, and returns the request's wait without probes. `None` if no budget stops it.
    fn refresh(&mut self, limiter: &Limiter, stamp: Stamp, resource: &ResourceName) -> Option<Nanos> {
        let consumer = &self.request.consumer;
        let Some(result) = limiter.at(stamp).denial_or_error(&self.request) else {
            // The request would be granted, but perhaps only as a probe.
            let wait =
                limiter.at(stamp).reserve_wait_without_probes(resource, consumer, self.awaited_probe()?)?;
            self.report.room_in = Nanos::ZERO;
            return (!wait.is_zero()).then_some(wait);
        };
        let BudgetDenial { resource, exhausted, report } = describe(&self.request, &result)?;
        let longer_wait = limiter
            .at(stamp)
            .reserve_wait_without_probes(resource, consumer, exhausted)
            .filter(|wait| *wait > report.room_in);
        self.probed_limit = longer_wait.map(|_| exhausted.clone());
        self.report = StoppedConsumer { denied: self.report.denied, ..report };
        Some(longer_wait.unwrap_or(self.report.room_in))
    }
}

fn describe<'a>(acquire: &'a Acquire, result: &'a CommandResult) -> Option<BudgetDenial<'a>> {
    let Ok(CommandOutcome::Denied(denial)) = result else { return None };
    let DenialReason::BudgetExhausted { budget } = &denial.reason else { return None };
    let exhausted =
        denial.exhausted.iter().find(|exhausted| Some(&exhausted.limit) == denial.limit.as_ref())?;
    let at_ceiling_of = match exhausted.budget? {
        _ if exhausted.waits_for_slot => return None,
        BudgetCause::Schedule => return None,
        BudgetCause::Ceiling => budget.clone(),
        BudgetCause::Reserve => None,
    };
    let report = StoppedConsumer {
        consumer: acquire.consumer.clone(),
        limit: exhausted.limit.clone(),
        at_ceiling_of,
        denied: 1,
        room_in: denial.retry_after?,
    };
    Some(BudgetDenial { resource: acquire.resources().nth(denial.alternative as usize)?, exhausted, report })
}
