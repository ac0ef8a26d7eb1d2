//! When entries arrived in the log, kept until they are applied.

use std::collections::VecDeque;

use raft::eraftpb::Entry;
use tollgate_limiter::Nanos;

/// Batches of entries, in the order of the log.
#[derive(Default)]
pub(super) struct Arrivals {
    batches: VecDeque<Batch>,
}

struct Batch {
    first: u64,
    last: u64,
    at: Nanos,
}

impl Arrivals {
    /// Records that these entries arrive in the log at `at`. They replace whatever was there from the first of them on.
    pub fn record(&mut self, entries: &[Entry], at: Nanos) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        while self.batches.back().is_some_and(|batch| batch.first >= first.index) {
            self.batches.pop_back();
        }
        if let Some(batch) = self.batches.back_mut() {
            batch.last = batch.last.min(first.index - 1);
        }
        self.batches.push_back(Batch { first: first.index, last: last.index, at });
    }

    /// When an entry arrived, if it did while this process ran. Forgets the entries before it: they are applied in order.
    pub fn take(&mut self, index: u64) -> Option<Nanos> {
        while self.batches.front().is_some_and(|batch| batch.last < index) {
            self.batches.pop_front();
        }
        self.batches.front().filter(|batch| batch.first <= index).map(|batch| batch.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(indices: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
        indices.map(|index| Entry { index, ..Entry::default() }).collect()
    }

    #[test]
    fn entries_arrive_with_their_batch() {
        let mut arrivals = Arrivals::default();
        arrivals.record(&entries(5..=7), Nanos::from_secs(1));
        arrivals.record(&entries(8..=8), Nanos::from_secs(2));
        arrivals.record(&[], Nanos::from_secs(3));
        let arrived: Vec<_> = (4..=9).map(|index| arrivals.take(index)).collect();
        let [early, late] = [1, 2].map(|at| Some(Nanos::from_secs(at)));
        assert_eq!(arrived, [None, early, early, early, late, None]);
    }

    #[test]
    fn a_replaced_entry_arrives_with_its_replacement() {
        let mut arrivals = Arrivals::default();
        arrivals.record(&entries(5..=7), Nanos::from_secs(1));
        arrivals.record(&entries(8..=9), Nanos::from_secs(2));
        arrivals.record(&entries(6..=8), Nanos::from_secs(3));
        let arrived: Vec<_> = (5..=9).map(|index| arrivals.take(index)).collect();
        let [early, late] = [1, 3].map(|at| Some(Nanos::from_secs(at)));
        assert_eq!(arrived, [early, late, late, late, None]);
    }
}
