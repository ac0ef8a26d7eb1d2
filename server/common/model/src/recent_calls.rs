//! How the recent calls of a resource have ended, as the cluster's tally has counted them.

use std::{collections::BTreeMap, ops::AddAssign};

use minicbor::{Decode, Encode};

use super::{CallError, FailureCause, Label};

/// The recent calls of a resource, or of a template's instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecentCalls {
    /// All calls.
    #[n(0)]
    pub total: CallCounts,
    /// The calls by consumer and endpoint.
    #[n(1)]
    pub groups: BTreeMap<CallGroup, CallCounts>,
}

/// The calls of one consumer to one endpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct CallGroup {
    /// The consumer. May be empty.
    #[n(0)]
    pub consumer: Label,
    /// The endpoint, or else the operation. Empty if the calls name neither, or if the resource has too many
    /// endpoints.
    #[n(1)]
    pub endpoint: Label,
}

/// The number of calls and their errors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CallCounts {
    /// The errors of the last five minutes.
    #[n(0)]
    pub errors: BTreeMap<CallError, u64>,
    /// The calls of the last 30 to 60 seconds.
    #[n(1)]
    pub half_minute: FailureRate,
    /// The calls of the last five minutes.
    #[n(2)]
    pub five_minutes: FailureRate,
    /// The calls of the last ten half minutes that had any. For a rare caller, that is more than five
    /// minutes.
    #[n(3)]
    pub latest: FailureRate,
    /// The position of the last failure among all results in the cluster.
    #[n(4)]
    pub last_failure: u64,
    /// The position of the last call that the vendor has served.
    #[n(5)]
    pub last_served: u64,
    /// Whether the last call has failed. In a sum, whether that holds for any part.
    #[n(6)]
    pub has_failed_last: bool,
}

/// How many calls have failed, of how many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct FailureRate {
    /// The calls that were granted. It can be below `failed`, because a call fails after its grant, or
    /// without a permit.
    #[n(0)]
    pub calls: u64,
    /// The calls that have failed because of the vendor, the network or the credential.
    #[n(1)]
    pub failed: u64,
}

impl RecentCalls {
    /// Adds the calls of another resource.
    pub fn add(&mut self, other: &RecentCalls) {
        self.total.add(&other.total);
        for (group, counts) in &other.groups {
            self.groups.entry(group.clone()).or_default().add(counts);
        }
    }
}

impl CallCounts {
    /// Adds other calls.
    pub fn add(&mut self, other: &CallCounts) {
        self.add_errors(&other.errors);
        self.half_minute += other.half_minute;
        self.five_minutes += other.five_minutes;
        self.latest += other.latest;
        self.last_failure = self.last_failure.max(other.last_failure);
        self.last_served = self.last_served.max(other.last_served);
        self.has_failed_last |= other.has_failed_last;
    }

    /// Adds errors of the last five minutes.
    pub fn add_errors(&mut self, errors: &BTreeMap<CallError, u64>) {
        for (error, calls) in errors {
            *self.errors.entry(*error).or_default() += calls;
        }
    }

    /// Whether the vendor has served a call after the last failure.
    pub fn is_served_since_failure(&self) -> bool {
        self.last_served > self.last_failure
    }

    /// Whether the last calls have failed, however long ago they were.
    pub fn awaits_success(&self) -> bool {
        self.has_failed_last && !self.is_served_since_failure()
    }

    /// The failed calls of the last five minutes, by the name of their cause.
    pub fn failures(&self) -> BTreeMap<String, u64> {
        self.errors_by_name(CallError::is_failure)
    }

    /// The client errors of the last five minutes, by their status.
    pub fn client_errors(&self) -> BTreeMap<String, u64> {
        self.errors_by_name(|error| !error.is_failure())
    }

    /// How many calls of the last five minutes have failed because of the credential.
    pub fn rejected(&self) -> u64 {
        let is_rejection =
            |error: &CallError| matches!(error, CallError::Failure(FailureCause::Credential(_)));
        self.errors.iter().filter(|(error, _)| is_rejection(error)).map(|(_, calls)| calls).sum()
    }

    fn errors_by_name(&self, is_wanted: impl Fn(CallError) -> bool) -> BTreeMap<String, u64> {
        let mut by_name = BTreeMap::new();
        for (error, calls) in self.errors.iter().filter(|(error, _)| is_wanted(**error)) {
            *by_name.entry(error.to_string()).or_default() += calls;
        }
        by_name
    }
}

impl AddAssign for FailureRate {
    fn add_assign(&mut self, other: FailureRate) {
        self.calls += other.calls;
        self.failed += other.failed;
    }
}
