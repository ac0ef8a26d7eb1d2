//! Salesforce: limits the calls in any 24 hours, and the number of concurrent long-running calls.

use std::time::Duration;

use http::StatusCode;
use serde_json::json;
use tokio::time::Instant;

use super::{Account, Refusal};
use crate::{
    call::CallRequest,
    in_flight::InFlightCalls,
    limit::{Capacity, RollingWindow, Tightening},
};

/// The limits of an organisation.
#[derive(Clone, Copy, Debug)]
pub struct Salesforce {
    /// Calls in any 24 hours.
    pub daily: u64,
    /// The length of the daily window.
    pub day: Duration,
    /// While this many long calls run, all new calls are refused.
    pub long_calls: usize,
    /// A call is long once it has run for this time. At 0 every call counts from its start.
    pub long_after: Duration,
}

impl Salesforce {
    /// Enterprise Edition with 20 licences, where only calls of 20 s and more count, as it is documented.
    pub const ENTERPRISE: Salesforce = Salesforce {
        daily: 120_000,
        day: Duration::from_secs(86_400),
        long_calls: 25,
        long_after: Duration::from_secs(20),
    };

    /// Like `ENTERPRISE`, but every call counts from its start.
    pub const STRICT: Salesforce = Salesforce { long_after: Duration::ZERO, ..Salesforce::ENTERPRISE };

    pub(crate) fn faster(self, factor: u32) -> Salesforce {
        Salesforce { day: self.day / factor, long_after: self.long_after / factor, ..self }
    }

    pub(crate) fn open_account(self) -> impl Account {
        let Salesforce { daily, day, long_calls, long_after } = self;
        SalesforceAccount {
            daily: RollingWindow::new(daily, day),
            documented_long_calls: long_calls,
            long_calls,
            long_after,
        }
    }
}

struct SalesforceAccount {
    daily: RollingWindow,
    documented_long_calls: usize,
    long_calls: usize,
    long_after: Duration,
}

/// Builds a refusal. Salesforce sends no `Retry-After`.
fn refused(limit: &'static str, message: &str) -> Refusal {
    let body = json!([{ "message": message, "errorCode": "REQUEST_LIMIT_EXCEEDED" }]);
    Refusal { limit, status: StatusCode::FORBIDDEN, headers: vec![], body }
}

impl Account for SalesforceAccount {
    fn admit(&mut self, _: &CallRequest, in_flight: &InFlightCalls, now: Instant) -> Result<(), Refusal> {
        if !self.daily.has_room(now, 1) {
            return Err(refused("daily", "TotalRequests Limit exceeded."));
        }
        if in_flight.count_running_for(self.long_after, now) >= self.long_calls {
            return Err(refused(
                "concurrent",
                "ConcurrentRequests (Concurrent API Requests) Limit exceeded.",
            ));
        }
        self.daily.spend(now, 1);
        Ok(())
    }

    fn headers(&mut self, _: &CallRequest, now: Instant) -> Vec<(&'static str, String)> {
        let usage = format!("api-usage={}/{}", self.daily.used(now), self.daily.amount.advertised());
        vec![("sforce-limit-info", usage)]
    }

    fn cost(&self, _: &CallRequest) -> u64 {
        1
    }

    /// Salesforce has no header for concurrency, so the change is never reported.
    fn tighten(&mut self, tightening: Tightening) {
        self.long_calls = (self.documented_long_calls * tightening.percent as usize / 100).max(1);
    }

    fn capacity(&self) -> Capacity {
        Capacity::Calls(self.long_calls)
    }
}
