//! The content of a span. Another thread encodes it for the collector when it is sent ([`super::otlp`]).

use tollgate_limiter::{Nanos, WallTime};
use tollgate_replica::clock;

use super::TraceContext;

/// A part of a trace.
#[derive(Clone, Debug)]
pub struct Span {
    /// The trace, and the span around this one.
    pub context: TraceContext,
    /// Its own id.
    pub id: u64,
    /// When it began.
    pub begins_at: WallTime,
    /// When it ended.
    pub ends_at: WallTime,
    /// What was done in it.
    pub work: Work,
    /// Why it failed, if it did.
    pub error: Option<&'static str>,
}

/// What is done in a span.
#[derive(Clone, Debug)]
pub enum Work {
    /// A request for a permit is answered.
    Permit {
        /// What it is for.
        resource: String,
        /// The consumer that makes the request.
        consumer: String,
        /// The answer; none if there was an error.
        decision: Option<Decision>,
    },
    /// A call goes through the proxy.
    Proxied {
        /// What happened to it.
        summary: Box<tollgate_proxy::Summary>,
        /// The status of its answer.
        status: u16,
    },
    /// Such a request waits in the queue.
    Wait,
    /// Somebody holds a permit, to call the vendor.
    VendorCall {
        /// The permit.
        permit_id: String,
        /// What the vendor answered; 0 if that is not known.
        status: u32,
    },
}

/// The outcome of a permit request.
#[derive(Clone, Debug)]
pub enum Decision {
    /// It was granted.
    Granted {
        /// The permit.
        permit_id: String,
    },
    /// It was denied.
    Denied {
        /// Why.
        reason: &'static str,
        /// The limit that has no room; may be empty.
        limit: String,
    },
    /// It has the result of another's call.
    Shared,
}

impl Span {
    /// A span that ends now, and took so `long`.
    pub fn ending_now(context: TraceContext, work: Work, long: Nanos) -> Span {
        let ends_at = clock::wall();
        let begins_at = WallTime(ends_at.0.saturating_sub_unsigned(long.0));
        Span { context, id: rand::random_range(1..=u64::MAX), begins_at, ends_at, work, error: None }
    }
}
