//! Helps the circuit breaker (`mod.rs`) to tell an outage of the whole vendor from unrelated failures.
//!
//! Outcomes count in the order in which their permits were granted, because errors return sooner than
//! successes, and timeouts later. A call that is still in flight may yet succeed, so it interrupts a run of
//! failures.
//!
//! One broken endpoint is not an outage. While calls to `/contacts` succeed (are *served*), only the first of
//! many failures of `/search` counts. The breaker has two thresholds, and that failure counts towards them as
//! follows:
//!
//! * Towards the failures in a row: always.
//! * Towards the failure rate: only if `/search` was recently served. Otherwise paths that contain a name
//!   would inflate the rate, because each of them looks like another endpoint that fails for the first time.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use crate::{
    model::{ClusterTime, Label, Nanos, PermitId},
    permits::OpenCalls,
};

/// The maximum number of failures in a row whose order is kept.
const FAILURES_MAX: usize = 256;

/// The maximum number of failing endpoints that are kept. This many are an outage anyway.
const ENDPOINTS_MAX: usize = 64;

/// The number of served endpoints that are kept. If one of them breaks, the other shows that the vendor still
/// serves calls.
const SERVED_MAX: usize = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CircuitEvidence {
    /// The id of the newest permit whose call has succeeded, or 0 if there is none. Ids grow in the order of
    /// the grants.
    #[n(0)]
    newest_served: u64,
    /// The current run of failures: the permits after `newest_served` whose calls have failed.
    #[n(1)]
    failed: BTreeSet<PermitId>,
    /// The endpoints that were served last and have not failed since, each with the time of its success.
    #[n(2)]
    served: Vec<(Label, ClusterTime)>,
    /// The endpoints whose last call has failed.
    #[n(3)]
    failing: BTreeSet<Label>,
}

/// How a failure counts towards opening the circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Weight {
    /// The failure counts towards the failure rate and towards the failures in a row.
    Full,
    /// The failure counts only towards the failures in a row.
    InRowOnly,
    /// The failure does not count.
    Ignored,
}

impl CircuitEvidence {
    pub fn is_empty(&self) -> bool {
        *self == CircuitEvidence::default()
    }

    /// Records a success, and returns how many of the failures in a row were granted after it.
    pub fn record_success(&mut self, permit: Option<PermitId>, endpoint: &Label, now: ClusterTime) -> u32 {
        self.served.retain(|(other, _)| other != endpoint);
        self.served.insert(0, (endpoint.clone(), now));
        self.served.truncate(SERVED_MAX);
        self.failing.remove(endpoint);
        match permit {
            Some(permit) => {
                self.newest_served = self.newest_served.max(permit.0);
                self.failed.retain(|failed| *failed > permit);
            }
            // Without a permit id the order is unknown, so the success is taken to be the newest call.
            None => self.failed.clear(),
        }
        self.failed.len() as u32
    }

    /// Records a failure of `endpoint`, and returns how it counts. Successes older than `window` are
    /// forgotten.
    pub fn record_endpoint_failure(&mut self, endpoint: &Label, window: Nanos, now: ClusterTime) -> Weight {
        let was_served = self.served.iter().any(|(served, _)| served == endpoint);
        self.served.retain(|(served, at)| served != endpoint && now.since(*at) <= window);
        if self.failing.len() >= ENDPOINTS_MAX {
            self.failing.clear();
        }
        let is_first_failure = self.failing.insert(endpoint.clone());
        let no_endpoint_works = self.served.is_empty();
        let is_unknown_endpoint = endpoint.is_empty();
        if was_served || no_endpoint_works || is_unknown_endpoint {
            Weight::Full
        } else if is_first_failure {
            Weight::InRowOnly
        } else {
            Weight::Ignored
        }
    }

    /// Records a failure that counts, and returns whether it extends the failures in a row: no later call has
    /// succeeded.
    pub fn extend_failure_run(&mut self, permit: Option<PermitId>) -> bool {
        // Without a permit id the order is unknown, so the failure is taken to be the newest call.
        let Some(permit) = permit else { return true };
        if permit.0 < self.newest_served {
            return false;
        }
        self.failed.insert(permit);
        if self.failed.len() > FAILURES_MAX {
            self.failed.pop_first();
        }
        true
    }

    /// Whether a call that is in flight was granted between the newest `count` failures.
    pub fn is_interrupted(&self, count: u32, key: &Label, open: OpenCalls) -> bool {
        let oldest = self.failed.iter().rev().take(count as usize).next_back();
        let Some((oldest, newest)) = oldest.zip(self.failed.last()) else { return false };
        let start_of_time = ClusterTime::default();
        open.count(Some(oldest), *newest, key, start_of_time) > 0
    }
}
