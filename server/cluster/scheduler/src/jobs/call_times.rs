//! Measures the mean time of a resource's recent calls, from which the queue predicts when a slot is free for
//! a job.

use std::{collections::BTreeMap, mem};

use tollgate_history::ReleaseCache;
use tollgate_limiter::{CallOutcome, Command, CommandOutcome, CommandResult, Nanos, ResourceName};

/// A mean covers the current period, or the previous period until a call has ended in the current one.
const PERIOD: Nanos = Nanos::from_secs(150);

/// The most resources that are measured in one period.
const RESOURCES_MAX: usize = 1_000;

/// The times from a grant to its release, by resource.
#[derive(Default)]
pub struct CallTimes {
    current: BTreeMap<ResourceName, Sum>,
    previous: BTreeMap<ResourceName, Sum>,
    period_began: Nanos,
}

struct Sum {
    calls: u64,
    time: Nanos,
}

impl CallTimes {
    /// Begins the next period if it is due.
    pub fn tick(&mut self, now: Nanos) {
        if now.saturating_sub(self.period_began) >= PERIOD {
            self.previous = mem::take(&mut self.current);
            self.period_began = now;
        }
    }

    /// Measures the calls that an applied log entry has released, and forgets the resources that it has
    /// deleted. A call counts only if it is known to have been sent.
    pub fn record(&mut self, commands: &[Command], results: &[CommandResult], releases: &ReleaseCache) {
        for (command, result) in commands.iter().zip(results) {
            match (command, result) {
                (Command::Release(release), Ok(CommandOutcome::Released(held_for, _))) => {
                    if !matches!(release.outcome, CallOutcome::NotSent | CallOutcome::Unknown)
                        && let Some(holder) = releases.holder(release.permit)
                    {
                        self.add(&holder.resource, *held_for);
                    }
                }
                (Command::DeleteResource(deleted), Ok(_)) => {
                    self.current.remove(&deleted.name);
                    self.previous.remove(&deleted.name);
                }
                _ => {}
            }
        }
    }

    pub fn mean(&self, resource: &ResourceName) -> Option<Nanos> {
        let sum = self.current.get(resource).or_else(|| self.previous.get(resource))?;
        Some(Nanos(sum.time.0 / sum.calls))
    }

    fn add(&mut self, resource: &ResourceName, time: Nanos) {
        if let Some(sum) = self.current.get_mut(resource) {
            sum.calls += 1;
            sum.time = Nanos(sum.time.0.saturating_add(time.0));
        } else if self.current.len() < RESOURCES_MAX {
            self.current.insert(resource.clone(), Sum { calls: 1, time });
        }
    }
}
