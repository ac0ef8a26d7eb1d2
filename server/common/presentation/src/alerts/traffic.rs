//! Sums a resource's recent calls and refusals for the alert rules. A history is a series of counts per time
//! interval, or *step*. Histories of longer periods have longer steps.

use std::time::Duration;

use tollgate_proto::v1::{GetHistoryResponse, ResourceHistory};

use crate::text::duration::from_wire;

pub(super) const ONE_MINUTE: Duration = Duration::from_secs(60);
pub(super) const FIVE_MINUTES: Duration = Duration::from_secs(300);

/// The history of the last hour, and perhaps those of the last day and week, in that order.
#[derive(Default)]
pub struct Traffic(pub Vec<GetHistoryResponse>);

/// The last steps of one resource's history. Only the busiest resources have a history.
pub(super) struct Span<'a> {
    history: Option<&'a ResourceHistory>,
    steps: usize,
}

impl Traffic {
    /// The steps that cover the last `time`, from the finest history that is long enough.
    pub(super) fn last(&self, time: Duration, resource: &str) -> Span<'_> {
        // The `+ 1` offsets the step that `steps_covering` adds, so that an hour's history is long enough for
        // an hour.
        let finest =
            self.0.iter().find(|response| steps_covering(time, response) <= u64::from(response.steps) + 1);
        let Some(response) = finest.or(self.0.last()) else { return Span { history: None, steps: 0 } };
        Span {
            history: response.resources.iter().find(|history| history.name == resource),
            steps: steps_covering(time, response) as usize,
        }
    }

    /// Whether the vendor has refused the resource's last calls, however long ago they were. In the hourly
    /// history, it must have refused all calls of the last active step. In longer histories one refusal is
    /// enough, because a long step also includes earlier calls.
    pub(super) fn ends_in_refusals(&self, resource: &str) -> bool {
        for (index, response) in self.0.iter().enumerate() {
            let Some(history) = response.resources.iter().find(|history| history.name == resource) else {
                continue;
            };
            let Some(last_active_step) = history.calls.iter().rposition(|calls| *calls > 0) else { continue };
            let refused: u64 = history.throttled.iter().skip(last_active_step).sum();
            let is_finest = index == 0;
            return if is_finest { refused >= history.calls[last_active_step] } else { refused > 0 };
        }
        false
    }
}

impl Span<'_> {
    /// Sums the series that `series` selects, such as the timeouts, over these steps.
    pub fn sum(&self, series: impl Fn(&ResourceHistory) -> &[u64]) -> u64 {
        self.history.map_or(0, |history| self.total(series(history)))
    }

    pub fn calls(&self) -> u64 {
        self.sum(|history| &history.calls)
    }

    fn total(&self, series: &[u64]) -> u64 {
        series.iter().rev().take(self.steps).fold(0, |sum, step| sum.saturating_add(*step))
    }
}

/// The number of steps that cover `time`. One is added, because the last step is still in progress.
fn steps_covering(time: Duration, response: &GetHistoryResponse) -> u64 {
    let step_seconds = response.step.map_or(1, |step| from_wire(step).as_secs().max(1));
    time.as_secs().div_ceil(step_seconds) + 1
}
