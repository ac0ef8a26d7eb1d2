//! The recent failures of all resources. The [`History`] names only the busiest, but a quiet resource's vendor can fail, too.
//!
//! This is not replicated: each node counts what it applies. Only resources with a recent failure take memory.

use std::collections::BTreeMap;

use tollgate_limiter::{CallChange, CallOutcome, ClusterTime, Nanos, ResourceName};

use super::{History, Period};

/// Failures count as recent for five minutes.
const STEPS: u64 = Nanos::from_secs(5 * 60).0 / Period::Hour.step().0;

/// The calls that failed at the vendor or timed out, by resource.
#[derive(Debug, Default)]
pub struct RecentFailures {
    /// For each resource, a ring of steps with their counts.
    by_resource: BTreeMap<ResourceName, [(u64, u64); STEPS as usize]>,
    /// The step in which resources without recent failures were last removed.
    swept: u64,
}

impl RecentFailures {
    /// Counts the failures among an entry's changes.
    pub fn record(&mut self, now: ClusterTime, changes: &[CallChange]) {
        let step = Period::Hour.step_at(now);
        if std::mem::replace(&mut self.swept, step) != step {
            self.by_resource.retain(|_, ring| sum(ring, step) > 0);
        }
        for change in changes {
            if matches!(change.failure, Some(CallOutcome::ServerError | CallOutcome::Timeout)) {
                let ring = self.by_resource.entry(change.resource.clone()).or_default();
                let (of, count) = &mut ring[(step % STEPS) as usize];
                *count = if *of == step { *count + 1 } else { 1 };
                *of = step;
            }
        }
    }

    /// The resources with failures in the last five minutes, and their number. After a start from a snapshot, the history may know more.
    pub fn counts(&self, history: &History, now: ClusterTime) -> BTreeMap<ResourceName, u64> {
        let step = Period::Hour.step_at(now);
        let mut counts: BTreeMap<_, _> =
            self.by_resource.iter().map(|(name, ring)| (name.clone(), sum(ring, step))).collect();
        for (name, of) in history.resources.iter() {
            let known =
                of.server_errors.sum_of_last(STEPS, now).saturating_add(of.timeouts.sum_of_last(STEPS, now));
            let count = counts.entry(name.clone()).or_default();
            *count = known.max(*count);
        }
        counts.retain(|_, count| *count > 0);
        counts
    }
}

fn sum(ring: &[(u64, u64)], now: u64) -> u64 {
    ring.iter().filter(|(step, _)| step + STEPS > now).map(|(_, count)| count).sum()
}
