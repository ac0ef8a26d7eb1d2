//! Estimates what calls cost, in LLM tokens, points or credits. A call's permit reserves the estimate, and
//! the real cost from the vendor's response later replaces it.

mod prompts;
mod queries;
mod refunds;

pub use self::{
    prompts::{LlmCall, Prompts},
    queries::{Probe, Queries, QueryShape},
    refunds::{RefundableCall, Refunds},
};

/// The largest amount that the cluster accepts.
pub const AMOUNT_MAX: u64 = 1_000_000_000_000;
