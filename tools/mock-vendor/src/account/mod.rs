//! How vendors decide on calls: one file a vendor, from its documentation.

pub mod apollo;
pub mod hubspot;
pub mod salesforce;
pub mod salesloft;
pub mod shopify;

use http::StatusCode;
use serde_json::Value;
use tokio::time::Instant;

use crate::{call::CallRequest, limit::Capacity, traffic::Traffic};

/// The state of one customer's account with a vendor.
pub trait Account: Send {
    /// Decides on a call that arrives now; one that is let through has spent what it costs.
    fn arrive(&mut self, asked: &CallRequest, traffic: &Traffic, now: Instant) -> Result<(), Refusal>;

    /// What the vendor tells with every answer.
    fn headers(&mut self, asked: &CallRequest, now: Instant) -> Vec<(&'static str, String)>;

    /// What the call weighs.
    fn cost(&self, asked: &CallRequest) -> u64;

    /// Allows so many percent of what is documented from now on; `reported`: headers say so.
    fn tighten(&mut self, percent: u32, reported: bool);

    /// What callers can have.
    fn capacity(&self) -> Capacity;
}

/// Why a call is not let through, and how the vendor says so.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    /// Which limit: a name for the ledger.
    pub limit: &'static str,
    pub status: StatusCode,
    pub headers: Vec<(&'static str, String)>,
    pub body: Value,
}
