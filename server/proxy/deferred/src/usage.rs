//! Polls the cluster for the remaining amounts of long limits, such as daily quotas, and for the state of
//! schedules, on resources that have deferred calls.
//!
//! Forecasts need this: an import that fits into a full quota may have to wait for the next day if most of
//! the quota is already used.

use std::{collections::HashMap, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use tollgate_client::{
    Client,
    v1::{BudgetFigures, CounterFigures, GetResourceUsageRequest, LimitFigures, Pause},
};
use tollgate_presentation::text::duration::from_wire;

use crate::Deferred;

const FIND_BACKLOGS_EVERY: Duration = Duration::from_millis(500);
const READ_EVERY: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(2);

/// A caller waits for this read, and the proxy accepts calls even while the cluster is down.
const FIRST_READ_DEADLINE: Duration = Duration::from_millis(500);

/// The proxy reads the usage of only this many resources, those with the largest backlogs.
const RESOURCES_MAX: usize = 50;

/// The cluster's figures for one resource. A *budget* gives a group of consumers a ceiling on a limit, or
/// reserves a part of it.
pub struct Usage {
    read_at: Instant,
    limits: Vec<LimitFigures>,
    budgets: Vec<BudgetFigures>,
    /// An operator's pause of the whole resource.
    pub pause: Option<Pause>,
}

/// The next change of a budget's schedule.
pub enum ScheduleChange {
    OpensIn(Duration),
    ClosesIn(Duration),
}

/// The part of a limit that a consumer can still use.
pub struct Allowance {
    pub units: u64,
    /// The time until the first of the limit's counters is wholly available again. Zero if one is unused.
    pub full_in: Duration,
}

impl Usage {
    /// The allowance of the consumers in `budget`, summed over the limit's counters, such as one for each API
    /// key. `None` if the cluster has reported no counter for the limit.
    pub fn allowance(&self, limit: &str, budget: Option<&str>) -> Option<Allowance> {
        let counters = &self.limits.iter().find(|figures| figures.limit == limit)?.counters;
        let full_in =
            counters.iter().map(|counter| counter.full_in.map_or(Duration::ZERO, from_wire)).min()?;
        let mut units = 0;
        for counter in counters {
            units += self.usable_units(limit, counter, budget);
        }
        Some(Allowance { units, full_in: full_in.saturating_sub(self.read_at.elapsed()) })
    }

    /// `None` if the budget has no schedule, or one that never changes.
    pub fn schedule_change(&self, budget: &str) -> Option<ScheduleChange> {
        let figures = self.budgets.iter().find(|figures| figures.budget == budget)?;
        let time = from_wire(figures.changes_in?).saturating_sub(self.read_at.elapsed());
        Some(if figures.open { ScheduleChange::ClosesIn(time) } else { ScheduleChange::OpensIn(time) })
    }

    /// The units that one subject has left. `None` if the cluster has not reported its counter.
    pub fn left_for_subject(&self, limit: &str, subject: &str) -> Option<u64> {
        let counters = &self.limits.iter().find(|figures| figures.limit == limit)?.counters;
        let counter = counters.iter().find(|counter| counter.scope_value == subject)?;
        Some(self.usable_units(limit, counter, None))
    }

    /// The units of one counter that the consumers in `budget` can still use. They are bounded by their own
    /// budget's ceiling, and cannot use the reserves of other budgets.
    fn usable_units(&self, limit: &str, counter: &CounterFigures, budget: Option<&str>) -> u64 {
        let mut free = counter.available.max(0) as u64;
        let mut below_ceiling = u64::MAX;
        for figures in &self.budgets {
            for share in &figures.uses {
                if share.limit != limit || share.scope_value != counter.scope_value {
                    continue;
                }
                if budget == Some(&figures.budget) {
                    below_ceiling = share.ceiling.saturating_sub(share.used);
                } else {
                    free = free.saturating_sub(share.reserve_left);
                }
            }
        }
        free.min(below_ceiling)
    }
}

impl Deferred {
    pub(crate) fn usage_of(&self, resource: &str) -> Option<Arc<Usage>> {
        self.usage.lock().get(resource).cloned()
    }

    /// Reads the usage of a resource that has no backlog yet, so that its first call gets a true forecast.
    pub(crate) async fn read_usage_if_missing(&self, client: &Client, resource: &str) {
        if self.usage_of(resource).is_none() {
            let usage = read(&client.clone().with_deadline(FIRST_READ_DEADLINE), resource).await;
            self.usage.lock().insert(resource.to_owned(), Arc::new(usage));
        }
    }

    /// Keeps the cached usage current. Looks for new backlogs every `FIND_BACKLOGS_EVERY`, and reads each
    /// resource again after `READ_EVERY`.
    pub(crate) async fn keep_polling_usage(&self, client: &Client) {
        let client = client.clone().with_deadline(DEADLINE);
        loop {
            sleep(FIND_BACKLOGS_EVERY).await;
            let snapshot = self.snapshot.lock().clone();
            let mut by_resource = HashMap::new();
            for resource in snapshot.needing_usage.iter().take(RESOURCES_MAX) {
                let usage = match self.usage_of(resource) {
                    Some(usage) if usage.read_at.elapsed() < READ_EVERY => usage,
                    _ => Arc::new(read(&client, resource).await),
                };
                by_resource.insert(resource.clone(), usage);
            }
            let mut cached = self.usage.lock();
            cached.retain(|_, usage| usage.read_at.elapsed() < READ_EVERY);
            cached.extend(by_resource);
        }
    }
}

/// Reads a resource's usage. It is empty if the cluster does not respond, and forecasts then use only the
/// configured limits.
pub async fn read(client: &Client, resource: &str) -> Usage {
    let request = GetResourceUsageRequest { name: resource.to_owned(), ..Default::default() };
    let usage = client.resources().usage(request).await.unwrap_or_default();
    let pause = usage.resource.and_then(|resource| resource.pause);
    Usage { read_at: Instant::now(), limits: usage.limits, budgets: usage.budgets, pause }
}
