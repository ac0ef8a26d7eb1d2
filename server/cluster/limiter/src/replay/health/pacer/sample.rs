//! The calls that were granted after a refusal, and how many of them the vendor refused.

use std::ops::RangeInclusive;

use minicbor::{Decode, Encode};

use crate::{health::rates::per_second, model::ClusterTime};

/// Fewer refusals than this can be chance.
pub(super) const THIN: u64 = 3;

/// The vendor refuses about every second call if it refuses such a percentage. A full window refuses all
/// calls for a while.
const EVERY_SECOND_PERCENT: RangeInclusive<u64> = 45..=65;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Sample {
    #[n(0)]
    pub since: ClusterTime,
    #[n(1)]
    pub granted: u64,
    #[n(2)]
    pub refused: u64,
    /// The cost of the calls that were not refused.
    #[n(3)]
    pub accepted: u64,
}

impl Sample {
    pub fn after(since: ClusterTime) -> Sample {
        Sample { since, ..Sample::default() }
    }

    pub fn is_often_refused(self) -> bool {
        3 * self.refused > self.granted
    }

    /// `refused` includes the call that began the sample, which `granted` leaves out.
    pub fn is_every_second_refused(self) -> bool {
        EVERY_SECOND_PERCENT.contains(&(100 * self.refused / (self.granted + 1)))
    }

    pub fn is_mostly_refused(self) -> bool {
        2 * self.refused > self.granted
    }

    pub fn is_clearly_refused(self) -> bool {
        self.refused >= THIN && self.is_often_refused()
    }

    pub fn mean(self, until: ClusterTime) -> u64 {
        per_second(self.accepted, until.since(self.since))
    }
}
