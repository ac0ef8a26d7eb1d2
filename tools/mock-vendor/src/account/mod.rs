//! The vendors' rate limits, with one file for each vendor, written from its documentation.

pub mod apollo;
pub mod hubspot;
pub mod salesforce;
pub mod salesloft;
pub mod shopify;

use http::StatusCode;
use serde_json::Value;
use tokio::time::Instant;

use crate::{
    call::CallRequest,
    in_flight::InFlightCalls,
    limit::{Capacity, Tightening},
};

/// The state of one customer's account with a vendor.
pub trait Account: Send {
    /// Accepts a call and debits its cost, or refuses it.
    fn admit(
        &mut self,
        request: &CallRequest,
        in_flight: &InFlightCalls,
        now: Instant,
    ) -> Result<(), Refusal>;

    /// The rate limit headers for a response.
    fn headers(&mut self, request: &CallRequest, now: Instant) -> Vec<(&'static str, String)>;

    /// The cost of a call.
    fn cost(&self, request: &CallRequest) -> u64;

    /// Enforces a lower limit than is documented. Replaces any earlier tightening.
    fn tighten(&mut self, tightening: Tightening);

    /// The maximum throughput.
    fn capacity(&self) -> Capacity;
}

/// The response to a refused call.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    /// The name of the exceeded limit, for the ledger.
    pub limit: &'static str,
    pub status: StatusCode,
    pub headers: Vec<(&'static str, String)>,
    pub body: Value,
}
