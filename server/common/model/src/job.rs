//! Jobs, which wait in a job queue such as Celery, and come back after a denial.

use minicbor::{Decode, Encode};

use super::Nanos;

/// Identifies a job of a job queue: a hash of its team, its resource and the id that its framework gave it.
/// It never enters the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct JobId(#[n(0)] pub u64);

impl JobId {
    /// The longest id that a client may send.
    pub const TEXT_BYTES_MAX: usize = 1_024;
}

/// The denied jobs that will come back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct JobsInLine {
    /// Their number.
    #[n(0)]
    pub count: u64,
    /// About how long until the last of them runs or returns. `Nanos::MAX` if an operator must act first.
    #[n(1)]
    pub last_in: Nanos,
    /// Whether `last_in` is only the time of that job's return, because its forecast no longer holds.
    #[cbor(n(2), default)]
    pub last_only_returns: bool,
}

impl JobsInLine {
    /// The time until the last job runs or returns, if there is a job and that time is known.
    pub fn known_end(self) -> Option<Nanos> {
        (self.count > 0 && self.last_in < Nanos::MAX).then_some(self.last_in)
    }

    /// The jobs of two lines together.
    pub fn merge(self, other: JobsInLine) -> JobsInLine {
        let later = if self.last_in > other.last_in { self } else { other };
        JobsInLine { count: self.count + other.count, ..later }
    }
}
