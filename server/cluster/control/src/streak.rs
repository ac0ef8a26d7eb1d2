//! Finds a run of consecutive failed attempts to call the vendor. `pauses.rs` pauses the calls if the run is
//! long enough.

use std::collections::BTreeMap;

use tollgate_limiter::{ClusterTime, Observed};

use crate::attempts::{Attempt, DistinctCalls, Evidence, has_endpoints_at_least};

/// Attempts that have failed in a row, oldest first.
#[derive(Clone, Copy)]
pub struct Streak<'a>(&'a [&'a Attempt]);

impl<'a> Streak<'a> {
    /// The failures in a row around the failed attempt. Empty if a later attempt has been served.
    pub fn find(evidence: &'a Evidence) -> Streak<'a> {
        // `later` begins with the failed attempt itself.
        let (earlier, later) = evidence.attempts.split_at(evidence.failed_index);
        if later.iter().any(|attempt| attempt.is_served()) {
            return Streak(&[]);
        }
        let before = earlier.iter().rev().take_while(|attempt| attempt.failure().is_some()).count();
        let after = later.iter().take_while(|attempt| attempt.failure().is_some()).count();
        Streak(&evidence.attempts[evidence.failed_index - before..evidence.failed_index + after])
    }

    /// When the first attempt was granted. The streak must not be empty.
    pub fn start(self) -> ClusterTime {
        self.0[0].granted_at
    }

    pub fn attempt_count(self) -> usize {
        self.0.len()
    }

    pub fn has_endpoints_at_least(self, count: usize) -> bool {
        has_endpoints_at_least(self.0.iter().copied(), count)
    }

    /// The counts of failures and attempts, which a pause records as its cause.
    pub fn observed(self, now: ClusterTime) -> Observed {
        Observed { failed: self.0.len() as u32, calls: self.0.len() as u32, at: now }
    }

    /// The number of different calls that have failed. The retries of a call do not count.
    pub fn count_distinct_calls(self) -> usize {
        let mut seen_calls = DistinctCalls::default();
        let failures = self.0.iter().filter_map(|attempt| attempt.failure());
        failures.filter(|failure| seen_calls.insert(failure)).count()
    }

    /// Takes the most recent stated wait of each endpoint in the streak, and returns the time at which the
    /// first of these waits ends. `None` if any attempt has failed without a wait, because the other waits do
    /// not say when that call can succeed.
    pub fn earliest_wait_end(self) -> Option<ClusterTime> {
        let mut by_endpoint = BTreeMap::new();
        for attempt in self.0 {
            by_endpoint.insert(&attempt.endpoint, attempt.failure()?.wait_until?);
        }
        by_endpoint.into_values().min()
    }

    /// Whether the streak's last attempt was granted after the wait that its first failure had stated.
    pub fn has_outlasted_a_wait(self) -> bool {
        let first_wait = self.0[0].failure().and_then(|failure| failure.wait_until);
        first_wait.is_some_and(|until| until <= self.0[self.0.len() - 1].granted_at)
    }
}
