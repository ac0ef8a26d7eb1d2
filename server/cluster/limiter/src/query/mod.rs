//! Answers questions about the state. A [`View`] has only a shared reference to the limiter, so no query can
//! change it. `dry_run.rs` and `estimate/` try commands out on copies.
//!
//! * `resources.rs`, `permits.rs` and `operations/` look things up for the leader.
//! * `denial.rs` and `queue/` say why a request must wait, and for how long.
//! * `usage/` and `figures.rs` report to operators and to metrics.

mod denial;
mod dry_run;
mod estimate;
mod figures;
mod operations;
mod permits;
mod queue;
mod resources;
mod usage;

pub use self::{
    dry_run::DryRun,
    estimate::HORIZON,
    figures::{ResourceFigures, ResourcesCopy},
    operations::Spelling,
    permits::Holder,
    queue::{
        BlockingKey, Grouping,
        forecast::{Forecast, Load},
        freed::Freed,
        line::WaitLine,
        obstacle::Obstacle,
        preview::Passage,
        request::RequestView,
        turns::UrgentTraffic,
    },
    resources::Totals,
};
use crate::{Limiter, model::Stamp};

/// The limiter at one time.
#[derive(Clone, Copy)]
pub struct View<'a> {
    limiter: &'a Limiter,
    now: Stamp,
}

impl Limiter {
    /// The state as it is at `stamp` if no command comes first. A time before the last entry stands for that
    /// entry's.
    pub fn at(&self, stamp: Stamp) -> View<'_> {
        View { limiter: self, now: self.now.max(stamp) }
    }

    /// The state at the time of the last entry.
    pub fn view(&self) -> View<'_> {
        self.at(self.now)
    }
}
