//! A mock HTTP server that enforces the rate limits of HubSpot, Salesforce, Salesloft, Apollo or Shopify. It
//! records every call, so that a test can check a fleet's behaviour from the vendor's side.
//!
//! It follows the vendors' documentation, and shares no code with the limiter. Where the documentation is
//! ambiguous, it takes the strictest reading:
//!
//! * A rolling window is exact, and includes both of its ends.
//! * Salesloft's minute is a rolling window.
//! * A call counts when it arrives, and keeps running if its caller disconnects.
//!
//! It is lenient in two undocumented cases: a refused call costs nothing, and gets its response at once.
//!
//! Real limits take minutes and days to show. [`Profile::faster`] lets the vendor's clock run faster: all its
//! windows, and the time that calls take, become shorter by the same factor, and all amounts stay.
//!
//! ```no_run
//! # async fn example() -> std::io::Result<()> {
//! use tollgate_mock_vendor::{HubSpot, MockVendor};
//!
//! let vendor = MockVendor::start(HubSpot::PROFESSIONAL.into()).await?;
//! // … let a fleet call `vendor.url()` …
//! let ledger = vendor.ledger();
//! println!("{} calls, {} refused", ledger.calls.len(), ledger.refused().count());
//! # Ok(()) }
//! ```
//!
//! Each vendor's module describes how it decides a call. DELETE returns 204. Tests can control a call with
//! [`TAKES_HEADER`], [`STREAMS_HEADER`], [`LABEL_HEADER`] and [`BEFORE_HEADER`].

mod account;
mod call;
mod in_flight;
mod ledger;
mod limit;
mod mock_vendor;
mod profile;
mod serve;
#[cfg(test)]
mod tests;
mod vendor;

pub use account::{
    apollo::Apollo, hubspot::HubSpot, salesforce::Salesforce, salesloft::Salesloft, shopify::Shopify,
};
pub use call::{BEFORE_HEADER, LABEL_HEADER, STREAMS_HEADER, TAKES_HEADER};
pub use ledger::{Call, Ledger, Verdict};
pub use limit::Tightening;
pub use mock_vendor::MockVendor;
pub use profile::{Profile, Rules};
pub use vendor::Outage;
