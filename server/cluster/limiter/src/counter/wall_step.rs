//! Keeps a step back of the wall time from creating quota in calendar windows.
//!
//! A clock that is wrongly behind looks like a corrected one. So for one period after a step, calls count in
//! the *future window*: the window that the wall time had reached before the step. The step itself keeps the
//! existing counters there. Any other counter, such as that of a new subject, joins them at its next debit.

use minicbor::{Decode, Encode};

use super::{CounterParams, RateCounter, kind::WindowParams};
use crate::model::{LimitKind, Stamp};

/// The time just before and just after a step back of the wall time. Both have the same cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WallStep {
    #[n(0)]
    pub before: Stamp,
    #[n(1)]
    pub after: Stamp,
    /// Whether the step was applied with `LogVersion::CORRECTED_CLOCKS_KEEP_USE`.
    #[cbor(n(2), default, skip_if = "std::ops::Not::not")]
    pub keeps_reached_windows: bool,
}

impl WallStep {
    /// An unused counter in the limit's future window. `None` once the step is a period old.
    pub(crate) fn future_window(self, params: CounterParams, now: Stamp) -> Option<RateCounter> {
        let LimitKind::FixedWindow(window) = params.kind else { return None };
        let is_recent = now.cluster < self.after.cluster + window.period;
        is_recent.then(|| RateCounter::fresh(params, self.before).after_step_back(params, self))
    }
}

impl RateCounter {
    /// The counter after the wall time has stepped back.
    pub(crate) fn after_step_back(&self, params: CounterParams, step: WallStep) -> RateCounter {
        match (self, params.kind) {
            (RateCounter::CalendarWindow(counter), LimitKind::FixedWindow(window)) => {
                let params = WindowParams { window, tolerance: params.dispatch_tolerance };
                RateCounter::CalendarWindow(counter.after_step_back(params, step))
            }
            _ => self.clone(),
        }
    }

    /// If `other` counts in a future window, moves this counter there with its use.
    pub(crate) fn join_future_window(&mut self, other: &RateCounter, params: CounterParams, now: Stamp) {
        if let (
            RateCounter::CalendarWindow(counter),
            RateCounter::CalendarWindow(other),
            LimitKind::FixedWindow(window),
        ) = (self, other, params.kind)
        {
            let params = WindowParams { window, tolerance: params.dispatch_tolerance };
            counter.join_future_window(other, params, now);
        }
    }
}
