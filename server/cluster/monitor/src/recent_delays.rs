//! Records the waits, denials and call times of the last minutes. They are only in the leader's memory.

use std::collections::BTreeMap;

use tollgate_limiter::{
    Acquire, AdvertisedLimit, CallOutcome, Command, CommandError, CommandOutcome, DenialReason, ExpiredLease,
    Label, Nanos, PermitId, Priority, ResourceName,
};

use crate::{Blocked, Blocker, Decided, Delays, EndedVendorCall, ExpiredLeases};

/// The figures cover the current period and the one before it, so at most five minutes.
const PERIOD: Nanos = Nanos::from_secs(150);

/// The most resources that are recorded in one period.
const RESOURCES_MAX: usize = 1_000;

/// The most expired leases that are remembered, to recognise their late releases.
const EXPIRED_MAX: usize = 10_000;

/// The most consumers of one resource whose longest call is recorded in one period.
const CONSUMERS_MAX: usize = 100;

#[derive(Debug, Default)]
pub struct RecentDelays {
    current: BTreeMap<ResourceName, Period>,
    previous: BTreeMap<ResourceName, Period>,
    period_began: Nanos,
    /// The newest permits whose leases have run out, and that have not been released since.
    expired: BTreeMap<PermitId, ExpiredLease>,
}

/// The records of one resource in one period.
#[derive(Debug, Default)]
struct Period {
    delays: Delays,
    /// The longest call that each consumer has finished.
    longest_calls: BTreeMap<Label, Nanos>,
}

impl RecentDelays {
    /// Begins the next period if it is due.
    pub fn tick(&mut self, now: Nanos) {
        if now.saturating_sub(self.period_began) >= PERIOD {
            self.previous = std::mem::take(&mut self.current);
            self.period_began = now;
        }
    }

    /// Records how long a granted request waited, or why a request was denied. A retry that gets the permit
    /// of its earlier attempt is not counted.
    pub fn record_decision(&mut self, decided: &Decided<'_>) {
        let Decided { acquire, result, .. } = *decided;
        match result {
            Ok(CommandOutcome::Granted(grant)) if !grant.replayed => {
                let Some(resource) = acquire.resources().nth(grant.alternative as usize) else { return };
                self.update(resource, |delays| delays.waits.add(decided.waited));
                for blocked in self.blocked_in_both_periods(resource) {
                    blocked.turned_away = 0;
                }
            }
            Ok(CommandOutcome::Denied(denial)) => {
                let Some(resource) = acquire.resources().nth(denial.alternative as usize) else { return };
                let by = Blocker::from(denial);
                let turned_away = match by {
                    Blocker::Limit(_) if decided.asks_again => 0,
                    // A timeout counts twice, because the caller's next request takes back one denial.
                    Blocker::Limit(_) if decided.may_wait => 2,
                    Blocker::Limit(_) => 1,
                    _ => 0,
                };
                let is_yielding =
                    acquire.priority == Priority::Low && denial.reason == DenialReason::OthersWait;
                let blocked = Blocked {
                    consumer: acquire.consumer.clone(),
                    by,
                    waiting: 0,
                    denied: 1,
                    turned_away,
                    is_yielding,
                };
                self.update(resource, |delays| delays.add(blocked));
            }
            Err(CommandError::TooManyScopeValues { limit, .. }) => self.update(&acquire.resource, |delays| {
                *delays.refused_scope_values.entry(limit.clone()).or_default() += 1;
            }),
            _ => {}
        }
    }

    /// Takes back one denial of a consumer that is now ready to wait, because the proxy asks without waiting
    /// before it joins the queue.
    pub fn record_readiness_to_wait(&mut self, acquire: &Acquire) {
        let mut all = self.blocked_in_both_periods(&acquire.resource);
        if let Some(blocked) =
            all.find(|blocked| blocked.turned_away > 0 && blocked.consumer == acquire.consumer)
        {
            blocked.turned_away -= 1;
        }
    }

    /// Records how long a vendor call held its permit, unless the call was never sent or its outcome is
    /// unknown.
    pub fn record_call(&mut self, call: &EndedVendorCall, consumer: &Label) {
        let Some(held_for) = call.held_for else { return };
        if matches!(call.outcome, CallOutcome::NotSent | CallOutcome::Unknown) {
            return;
        }
        self.update_period(&call.resource, |period| {
            period.delays.calls.add(held_for);
            // A call that has timed out has not finished.
            if call.outcome == CallOutcome::Timeout {
                return;
            }
            if let Some(longest) = period.longest_calls.get_mut(consumer) {
                *longest = held_for.max(*longest);
            } else if period.longest_calls.len() < CONSUMERS_MAX {
                period.longest_calls.insert(consumer.clone(), held_for);
            }
        });
    }

    pub fn record_late_permit(&mut self, resource: &ResourceName, consumer: &Label, age: Nanos) {
        self.update(resource, |delays| {
            delays.late_permits.add(age);
            delays.add_late_consumer(consumer);
        });
    }

    pub fn record_expired_lease(&mut self, lease: &ExpiredLease) {
        let longest_call = self.longest_call(&lease.resource, &lease.consumer);
        let is_far_longer = longest_call.is_some_and(|longest| lease.lasted > longest + longest);
        let counts = ExpiredLeases {
            permits: 1,
            outlasted: lease.is_running.into(),
            far_longer_than_calls: is_far_longer.into(),
        };
        self.update(&lease.resource, |delays| delays.add_expired_leases(&lease.consumer, counts));
        if !lease.is_running {
            self.expired.insert(lease.permit, lease.clone());
        }
        if self.expired.len() > EXPIRED_MAX {
            self.expired.pop_first();
        }
    }

    /// Counts a call as having outlasted its lease, if its worker renews or releases the expired permit.
    pub fn record_command_after_expiry(&mut self, command: &Command) {
        let permit = match command {
            Command::Renew(renew) => renew.permit,
            Command::Release(release) if release.outcome != CallOutcome::NotSent && !release.by_operator => {
                release.permit
            }
            _ => return,
        };
        let Some(lease) = self.expired.remove(&permit) else { return };
        let counts = ExpiredLeases { outlasted: 1, ..ExpiredLeases::default() };
        self.update(&lease.resource, |delays| delays.add_expired_leases(&lease.consumer, counts));
    }

    pub fn record_advertised_limit(&mut self, resource: &ResourceName, limit: AdvertisedLimit) {
        self.update(resource, |delays| delays.advertised_limit = Some(limit));
    }

    /// The longest call that the consumer has recently finished.
    fn longest_call(&self, resource: &ResourceName, consumer: &Label) -> Option<Nanos> {
        let periods = self.current.get(resource).into_iter().chain(self.previous.get(resource));
        periods.filter_map(|period| period.longest_calls.get(consumer).copied()).max()
    }

    pub fn forget(&mut self, resource: &ResourceName) {
        self.current.remove(resource);
        self.previous.remove(resource);
    }

    /// The records of both periods, so a resource can appear twice.
    pub fn iter(&self) -> impl Iterator<Item = (&ResourceName, &Delays)> {
        self.current.iter().chain(&self.previous).map(|(name, period)| (name, &period.delays))
    }

    fn blocked_in_both_periods(&mut self, resource: &ResourceName) -> impl Iterator<Item = &mut Blocked> {
        let periods = self.current.get_mut(resource).into_iter().chain(self.previous.get_mut(resource));
        periods.flat_map(|period| &mut period.delays.blocked)
    }

    fn update(&mut self, resource: &ResourceName, update: impl FnOnce(&mut Delays)) {
        self.update_period(resource, |period| update(&mut period.delays));
    }

    /// Updates the current figures of a resource. Ignores a new resource once the period has `RESOURCES_MAX`
    /// of them.
    fn update_period(&mut self, resource: &ResourceName, update: impl FnOnce(&mut Period)) {
        if let Some(period) = self.current.get_mut(resource) {
            update(period);
        } else if self.current.len() < RESOURCES_MAX {
            update(self.current.entry(resource.clone()).or_default());
        }
    }
}
