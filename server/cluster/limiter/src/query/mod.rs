//! Answers the waiting queue's questions about requests that do not fit yet.

mod dry_run;
mod estimate;
mod figures;
mod operations;
mod permits;
mod queue;
mod resources;
mod usage;

pub use self::{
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
        turns::UrgentTraffic,
    },
    resources::Totals,
};
