//! Remembers the bounds on stored state at which requests keep failing, for the alerts.
//!
//! At such a bound only new customers fail, while the others get their permits, so no other alert notices it.
//! New customers can be rare, so their failures may be minutes apart.

use std::collections::{BTreeMap, btree_map::Entry};

use tollgate_limiter::{Acquire, CommandError, Limiter, Nanos, ResourceName, StateBound};
use tracing::warn;

use crate::{LOG_TARGET, ReachedBound};

/// A bound is reported once its first and its last refusal are this far apart.
const REPORTED_AFTER: Nanos = Nanos::from_secs(60);

/// A reported streak of refusals ends after this many of its usual gaps without a refusal, within
/// [`QUIET_MIN`] and [`QUIET_MAX`].
const QUIET_GAPS: u64 = 3;
const QUIET_MIN: Nanos = Nanos::from_secs(60);

/// Any streak ends after this long without a refusal.
const QUIET_MAX: Nanos = Nanos::from_secs(5 * 60);

const STREAKS_MAX: usize = 250;

/// The streaks of refusals, by bound and by resource or template.
#[derive(Default)]
pub struct ReachedBounds(BTreeMap<(ResourceName, StateBound), Streak>);

struct Streak {
    /// The value of the bound when the streak began, if the definition sets it.
    configured: Option<u32>,
    first_at: Nanos,
    last_at: Nanos,
    refused: u64,
}

impl ReachedBounds {
    /// Counts the error of a request, if a bound on stored state has caused it.
    pub fn record(&mut self, acquire: &Acquire, error: &CommandError, limiter: &Limiter, now: Nanos) {
        let Some(bound) = StateBound::of(error) else { return };
        let resource = match error {
            // The template may be that of an alternative.
            CommandError::TooManyInstances { template, .. } => template,
            _ => limiter.view().series_name(&acquire.resource),
        };
        let is_full = self.0.len() >= STREAKS_MAX;
        let streak = match self.0.entry((resource.clone(), bound)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(_) if is_full => return,
            Entry::Vacant(entry) => {
                let configured = configured_value(limiter, resource, &entry.key().1);
                entry.insert(Streak { configured, first_at: now, last_at: now, refused: 0 })
            }
        };

        let was_reported = streak.is_reported();
        streak.last_at = now;
        streak.refused += 1;
        if streak.is_reported() && !was_reported {
            warn!(target: LOG_TARGET, %resource, refused = streak.refused, "requests keep failing at a bound: {error}");
        }
    }

    /// Forgets the streaks that have ended, and those whose bound an operator has changed.
    pub fn sweep(&mut self, limiter: &Limiter, now: Nanos) {
        self.0.retain(|(resource, bound), streak| {
            !streak.has_ended(now) && streak.configured == configured_value(limiter, resource, bound)
        });
    }

    /// The bounds whose refusals have lasted long enough for an alert.
    pub fn reported(&self) -> Vec<ReachedBound> {
        let streaks = self.0.iter().filter(|(_, streak)| streak.is_reported());
        streaks
            .map(|((resource, bound), streak)| ReachedBound {
                resource: resource.clone(),
                bound: bound.clone(),
                refused: streak.refused,
            })
            .collect()
    }
}

impl Streak {
    fn is_reported(&self) -> bool {
        self.last_at.saturating_sub(self.first_at) >= REPORTED_AFTER
    }

    fn has_ended(&self, now: Nanos) -> bool {
        let quiet_for = now.saturating_sub(self.last_at);
        if !self.is_reported() {
            return quiet_for >= QUIET_MAX;
        }
        // A reported streak has at least two refusals.
        let mean_gap = self.last_at.saturating_sub(self.first_at).0 / (self.refused - 1);
        quiet_for >= Nanos(QUIET_GAPS * mean_gap).clamp(QUIET_MIN, QUIET_MAX)
    }
}

/// The value of a bound that the definition of a resource or template sets.
fn configured_value(limiter: &Limiter, resource: &ResourceName, bound: &StateBound) -> Option<u32> {
    let definition = limiter.view().resource(resource)?.resource;
    match bound {
        StateBound::Instances => Some(definition.instances.unwrap_or_default().max),
        StateBound::ScopeValues(name) => {
            definition.limits.iter().find(|limit| limit.name == *name).map(|limit| limit.max_scope_values)
        }
        _ => None,
    }
}
