//! Counts the calls that succeeded and failed in a sliding window.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::model::{ClusterTime, Nanos};

/// The number of sub-windows into which the window is divided. Calls expire one sub-window at a time.
const SUB_WINDOWS: u64 = 10;

/// Counts of calls and failures in a window that slides by a tenth of its length at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct OutcomeWindow {
    /// The counts by sub-window number, counted from cluster time zero.
    #[n(0)]
    sub_windows: BTreeMap<u64, Outcomes>,
}

/// A number of calls, and how many of them failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Outcomes {
    #[n(0)]
    pub calls: u64,
    #[n(1)]
    pub failures: u64,
}

impl OutcomeWindow {
    pub(crate) fn count_success(&mut self, window: Nanos, now: ClusterTime) {
        self.advance_to(window, now).calls += 1;
    }

    pub(crate) fn count_failure(&mut self, window: Nanos, now: ClusterTime) {
        let outcomes = self.advance_to(window, now);
        outcomes.calls += 1;
        outcomes.failures += 1;
    }

    /// Drops the expired sub-windows, and returns the counts of the sub-window that contains `now`.
    fn advance_to(&mut self, window: Nanos, now: ClusterTime) -> &mut Outcomes {
        let newest = sub_window_number(window, now);
        self.sub_windows.retain(|number, _| *number + SUB_WINDOWS > newest);
        self.sub_windows.entry(newest).or_default()
    }

    /// Calls and failures in the window that ends now.
    pub(crate) fn total(&self, window: Nanos, now: ClusterTime) -> Outcomes {
        let newest = sub_window_number(window, now);
        let mut total = Outcomes::default();
        for (number, outcomes) in &self.sub_windows {
            if number + SUB_WINDOWS > newest {
                total.calls += outcomes.calls;
                total.failures += outcomes.failures;
            }
        }
        total
    }
}

/// The number of the sub-window that contains `now`.
fn sub_window_number(window: Nanos, now: ClusterTime) -> u64 {
    now.0 / (window.0 / SUB_WINDOWS).max(1)
}
