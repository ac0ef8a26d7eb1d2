//! What a resource knows of the consumers whose permits arrive too late.

use minicbor::{Decode, Encode};

use crate::model::{ClusterTime, Label, Nanos};

const CONSUMERS_MAX: usize = 64;

/// The consumers that have returned a permit as too old to use, with the latest one last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct LateConsumers(#[n(0)] Vec<(Label, Lateness)>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Lateness {
    /// When the consumer last returned such a permit.
    #[n(0)]
    pub late_at: Option<ClusterTime>,
    /// Rises with each such permit, and falls with each answered call. While it is high, windows count the
    /// consumer's calls from their end, because they may have arrived late.
    #[n(1)]
    pub score: u32,
    #[n(2)]
    pub widened: Option<WidenedTolerance>,
}

/// A wider dispatch tolerance that the controller has set. It may have expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WidenedTolerance {
    #[n(0)]
    pub tolerance: Nanos,
    #[n(1)]
    pub since: ClusterTime,
    #[n(2)]
    pub until: ClusterTime,
}

impl LateConsumers {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, consumer: &Label) -> Lateness {
        self.0.iter().find(|(name, _)| name == consumer).map(|(_, lateness)| *lateness).unwrap_or_default()
    }

    pub fn get_mut(&mut self, consumer: &Label) -> Option<&mut Lateness> {
        self.0.iter_mut().find(|(name, _)| name == consumer).map(|(_, lateness)| lateness)
    }

    /// Stores a consumer as the latest one. A full list drops the earliest.
    pub fn set(&mut self, consumer: &Label, lateness: Lateness) {
        self.0.retain(|(name, _)| name != consumer);
        if self.0.len() >= CONSUMERS_MAX {
            self.0.remove(0);
        }
        self.0.push((consumer.clone(), lateness));
    }

    /// The wider tolerances that are in force.
    pub fn widened_at(&self, now: ClusterTime) -> impl Iterator<Item = (&Label, WidenedTolerance)> {
        self.0.iter().filter_map(move |(name, lateness)| {
            Some((name, lateness.widened.filter(|widened| now < widened.until)?))
        })
    }

    pub fn clear_scores(&mut self) {
        self.0.iter_mut().for_each(|(_, lateness)| lateness.score = 0);
    }

    pub fn end_widenings(&mut self) {
        self.0.iter_mut().for_each(|(_, lateness)| lateness.widened = None);
    }
}
