//! Remembers when each entry arrived in the log, until the entry is applied.

use std::collections::VecDeque;

use raft::eraftpb::Entry;
use tollgate_limiter::Nanos;

/// The arrival times of batches of entries, in log order.
#[derive(Default)]
pub struct ArrivalTimes {
    batches: VecDeque<ArrivedRange>,
}

struct ArrivedRange {
    first: u64,
    last: u64,
    at: Nanos,
}

impl ArrivalTimes {
    /// Records the arrival time `at` of new log entries. If they overwrite older entries in the log, the
    /// arrival times of those entries are discarded.
    pub fn record(&mut self, entries: &[Entry], at: Nanos) {
        let Some(first) = entries.first() else { return };
        let Some(last) = entries.last() else { return };
        while self.batches.back().is_some_and(|batch| batch.first >= first.index) {
            self.batches.pop_back();
        }
        if let Some(batch) = self.batches.back_mut() {
            batch.last = batch.last.min(first.index - 1);
        }
        self.batches.push_back(ArrivedRange { first: first.index, last: last.index, at });
    }

    /// Returns when the log entry at `index` arrived, or `None` if it arrived before this process started.
    /// Forgets earlier entries, because entries are applied in order.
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
    fn log_entries_received_in_one_batch_get_the_same_arrival_time() {
        let mut arrivals = ArrivalTimes::default();
        arrivals.record(&entries(5..=7), Nanos::from_secs(1));
        arrivals.record(&entries(8..=8), Nanos::from_secs(2));
        arrivals.record(&[], Nanos::from_secs(3));
        let arrived: Vec<_> = (4..=9).map(|index| arrivals.take(index)).collect();
        let early = Some(Nanos::from_secs(1));
        let late = Some(Nanos::from_secs(2));
        assert_eq!(arrived, [None, early, early, early, late, None]);
    }

    #[test]
    fn an_overwritten_log_entry_gets_a_new_arrival_time() {
        let mut arrivals = ArrivalTimes::default();
        arrivals.record(&entries(5..=7), Nanos::from_secs(1));
        arrivals.record(&entries(8..=9), Nanos::from_secs(2));
        arrivals.record(&entries(6..=8), Nanos::from_secs(3));
        let arrived: Vec<_> = (5..=9).map(|index| arrivals.take(index)).collect();
        let early = Some(Nanos::from_secs(1));
        let late = Some(Nanos::from_secs(3));
        assert_eq!(arrived, [early, late, late, late, None]);
    }
}
