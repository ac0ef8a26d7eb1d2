//! What pauses and the schedules of budgets mean for a forecast.
//!
//! The cluster reports only a schedule's next change. So a forecast includes the wait until the schedule
//! opens, and only warns of the times at which it is closed later.

use std::time::Duration;

use tollgate_presentation::text::duration::{from_wire, human};
use tollgate_proxy::toolkit::Definition;

use crate::{
    limit_sizes::budget_of,
    usage::{ScheduleChange, Usage},
};

/// The schedule of a consumer's budget.
pub struct Schedule<'a> {
    budget: &'a str,
    change: ScheduleChange,
}

impl<'a> Schedule<'a> {
    /// `None` if the consumer has no schedule.
    pub fn of(consumer: &str, definition: &'a Definition, usage: &Usage) -> Option<Schedule<'a>> {
        let budget = &budget_of(definition, consumer)?.name;
        Some(Schedule { budget, change: usage.schedule_change(budget)? })
    }

    /// Zero if the schedule is open.
    pub fn opens_in(&self) -> Duration {
        match self.change {
            ScheduleChange::OpensIn(time) => time,
            ScheduleChange::ClosesIn(_) => Duration::ZERO,
        }
    }

    /// Says that the schedule is closed, if it is.
    pub fn closed_warning(&self) -> Option<String> {
        let ScheduleChange::OpensIn(time) = self.change else { return None };
        Some(format!(
            "the schedule of the budget `{}` is closed for another {}; the end includes that wait, but no later closing",
            self.budget,
            human(time)
        ))
    }

    /// Warns if the schedule closes before work that `ends_in` this time has ended.
    pub fn interruption_warning(&self, ends_in: Duration) -> Option<String> {
        let ScheduleChange::ClosesIn(time) = self.change else { return None };
        (time < ends_in).then(|| {
            format!(
                "the schedule of the budget `{}` closes in {}, so the work ends later than expected",
                self.budget,
                human(time)
            )
        })
    }
}

/// The rest of the resource's pause, and a sentence about it. The time is zero if the pause has no end.
pub fn resource_pause(usage: &Usage) -> Option<(Duration, String)> {
    Some(match usage.pause.as_ref()?.left.map(from_wire) {
        Some(left) => {
            (left, format!("the resource is paused for another {}; the end includes that wait", human(left)))
        }
        None => (
            Duration::ZERO,
            "the resource is paused, so the work begins only after `tollgate resource resume`".to_owned(),
        ),
    })
}
