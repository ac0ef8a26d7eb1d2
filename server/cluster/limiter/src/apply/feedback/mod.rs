//! Applies the outcomes of calls, the vendors' responses, and the controller's restrictions. Start with
//! `outcome.rs`.
//!
//! The controller runs on the Raft leader. It analyses failed calls, and proposes restrictions such as a
//! pause or a reduced rate.

pub(super) mod call_events;
pub(super) mod circuits;
pub(super) mod failure_scope;
mod legacy_figures;
pub(super) mod outcome;
pub(super) mod report;
pub(super) mod reported_call;
pub(super) mod restrict;
pub(super) mod spent_quota;
pub(super) mod stated_wait;
pub(super) mod use_by_others;
pub(super) mod vendor_block;
pub(super) mod vendor_figures;
