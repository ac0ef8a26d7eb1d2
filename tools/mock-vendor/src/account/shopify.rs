//! Shopify's REST API: each call goes into a bucket that leaks evenly, and a call that does not fit is
//! refused.

use std::time::Duration;

use http::StatusCode;
use serde_json::json;
use tokio::time::Instant;

use super::{Account, Refusal};
use crate::{
    call::CallRequest,
    in_flight::InFlightCalls,
    limit::{Amount, Capacity, Tightening},
};

/// The limit of an app in one shop.
#[derive(Clone, Copy, Debug)]
pub struct Shopify {
    /// Calls that the bucket holds.
    pub size: u64,
    /// Calls that leak in a period.
    pub leak: u64,
    /// The period of the leak rate.
    pub period: Duration,
}

impl Shopify {
    /// A shop with a standard plan.
    pub const STANDARD: Shopify = Shopify { size: 40, leak: 2, period: Duration::from_secs(1) };

    pub(crate) fn faster(self, factor: u32) -> Shopify {
        Shopify { period: self.period / factor, ..self }
    }

    pub(crate) fn open_account(self, now: Instant) -> impl Account {
        let Shopify { size, leak, period } = self;
        ShopifyAccount { size, leak: Amount::documented(leak), period, level: 0.0, at: now }
    }
}

struct ShopifyAccount {
    size: u64,
    leak: Amount,
    period: Duration,
    /// Calls in the bucket at the moment `at`.
    level: f64,
    at: Instant,
}

impl ShopifyAccount {
    /// Drains the bucket for the time since the last update, and returns its new level.
    fn drain(&mut self, now: Instant) -> f64 {
        let leaked = (now - self.at).div_duration_f64(self.period) * self.leak.enforced() as f64;
        self.level = (self.level - leaked).max(0.0);
        self.at = now;
        self.level
    }
}

impl Account for ShopifyAccount {
    fn admit(&mut self, _: &CallRequest, _: &InFlightCalls, now: Instant) -> Result<(), Refusal> {
        if self.drain(now) + 1.0 > self.size as f64 {
            return Err(Refusal {
                limit: "bucket",
                status: StatusCode::TOO_MANY_REQUESTS,
                headers: vec![("retry-after", "2.0".to_owned())],
                body: json!({ "errors": "Too many requests" }),
            });
        }
        self.level += 1.0;
        Ok(())
    }

    fn headers(&mut self, _: &CallRequest, now: Instant) -> Vec<(&'static str, String)> {
        vec![("x-shopify-shop-api-call-limit", format!("{}/{}", self.drain(now).ceil(), self.size))]
    }

    fn cost(&self, _: &CallRequest) -> u64 {
        1
    }

    fn tighten(&mut self, tightening: Tightening) {
        self.leak.tighten(tightening);
    }

    fn capacity(&self) -> Capacity {
        Capacity::Cost { amount: self.leak.enforced(), window: self.period }
    }
}
