//! Records the waits, denials and call times of the last minutes. They are only in the leader's memory.

use std::collections::BTreeMap;

use tollgate_limiter::{AdvertisedLimit, CallOutcome, CommandOutcome, CommandResult, Nanos, ResourceName};

use super::{CallSubject, EndedVendorCall};
use crate::call::{Blocked, Blocker, Delays, OpenCall};

/// The figures cover the current period and the one before it, so at most five minutes.
const PERIOD: Nanos = Nanos::from_secs(150);

/// The most resources that are recorded in one period.
const RESOURCES_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct RecentDelays {
    current: BTreeMap<ResourceName, Delays>,
    previous: BTreeMap<ResourceName, Delays>,
    period_began: Nanos,
}

impl RecentDelays {
    /// Begins the next period if it is due.
    pub fn tick(&mut self, now: Nanos) {
        if now.saturating_sub(self.period_began) >= PERIOD {
            self.previous = std::mem::take(&mut self.current);
            self.period_began = now;
        }
    }

    /// Records how long a granted request waited, or why a request was denied. A retry that gets the permit of its earlier
    /// attempt is not counted.
    pub fn record_result<C>(&mut self, about: &CallSubject, result: &CommandResult, call: &OpenCall<C>) {
        let CallSubject::Acquire(acquire) = about else { return };
        match result {
            Ok(CommandOutcome::Granted(grant)) if !grant.replayed => {
                let Some(resource) = about.resource(grant.alternative) else { return };
                self.update(resource, |delays| delays.waits.add(call.waited));
                for delays in self.both_periods(resource) {
                    delays.turned_away = 0;
                    delays.has_timed_out = false;
                }
            }
            Ok(CommandOutcome::Denied(denial)) => {
                let Some(resource) = about.resource(denial.alternative) else { return };
                let blocked = Blocked {
                    consumer: acquire.consumer.clone(),
                    by: Blocker::from(denial),
                    waiting: 0,
                    denied: 1,
                };
                let is_final = matches!(blocked.by, Blocker::Limit(_)) && !call.asks_again();
                self.update(resource, |delays| {
                    delays.add(blocked);
                    delays.turned_away += u64::from(is_final && !call.may_wait());
                    delays.has_timed_out |= is_final && call.may_wait();
                });
            }
            _ => {}
        }
    }

    /// Takes back one denial for a request that is ready to wait, because the proxy asks without waiting before it joins the
    /// queue.
    pub fn record_readiness_to_wait(&mut self, resource: &ResourceName) {
        if let Some(delays) = self.both_periods(resource).find(|delays| delays.turned_away > 0) {
            delays.turned_away -= 1;
        }
    }

    /// Records how long a vendor call held its permit, unless the call was never sent or its outcome is unknown.
    pub fn record_call(&mut self, call: &EndedVendorCall) {
        if let Some(held_for) = call.held_for
            && !matches!(call.outcome, CallOutcome::NotSent | CallOutcome::Unknown)
        {
            self.update(&call.resource, |delays| delays.calls.add(held_for));
        }
    }

    pub fn record_late_permit(&mut self, resource: &ResourceName, age: Nanos) {
        self.update(resource, |delays| delays.late_permits.add(age));
    }

    pub fn record_advertised_limit(&mut self, resource: &ResourceName, limit: AdvertisedLimit) {
        self.update(resource, |delays| delays.advertised_limit = Some(limit));
    }

    pub fn forget(&mut self, resource: &ResourceName) {
        self.current.remove(resource);
        self.previous.remove(resource);
    }

    /// The records of both periods, so a resource can appear twice.
    pub fn iter(&self) -> impl Iterator<Item = (&ResourceName, &Delays)> {
        self.current.iter().chain(&self.previous)
    }

    fn both_periods(&mut self, resource: &ResourceName) -> impl Iterator<Item = &mut Delays> {
        self.current.get_mut(resource).into_iter().chain(self.previous.get_mut(resource))
    }

    /// Updates the current figures of a resource. Ignores a new resource once the period has `RESOURCES_MAX` of them.
    fn update(&mut self, resource: &ResourceName, update: impl FnOnce(&mut Delays)) {
        if let Some(delays) = self.current.get_mut(resource) {
            update(delays);
        } else if self.current.len() < RESOURCES_MAX {
            update(self.current.entry(resource.clone()).or_default());
        }
    }
}
