//! The API's responses as JSON. The command line and the `/v1` routes share this format. Field names are
//! those of the API, and durations are in seconds.

mod alerts;
mod audit;
mod cluster;
mod decision;
mod history;
mod overview;
mod plan;
mod usage;

pub use self::{
    alerts::{alert, alerts},
    audit::{audit, audit_time},
    cluster::{cluster, member},
    decision::{budget_cause, denied, granted, shared_result},
    history::history,
    overview::{instances, overview},
    plan::{done_at, plan},
    usage::usage,
};
