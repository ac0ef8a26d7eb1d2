//! Salesloft: limits the total cost of the calls in any minute. High page numbers, such as `?page=151`, cost
//! more.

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

/// The limit of a team.
#[derive(Clone, Copy, Debug)]
pub struct Salesloft {
    /// Cost in any minute.
    pub cost: u64,
    /// The length of the window.
    pub period: Duration,
}

impl Salesloft {
    /// The default limit.
    pub const STANDARD: Salesloft = Salesloft { cost: 600, period: Duration::from_secs(60) };

    pub(crate) fn faster(self, factor: u32) -> Salesloft {
        Salesloft { period: self.period / factor, ..self }
    }

    pub(crate) fn open_account(self) -> impl Account {
        SalesloftAccount { minute: RollingWindow::new(self.cost, self.period) }
    }
}

struct SalesloftAccount {
    minute: RollingWindow,
}

fn cost(page: u64) -> u64 {
    match page {
        0..=100 => 1,
        101..=150 => 3,
        151..=250 => 8,
        251..=500 => 10,
        501.. => 30,
    }
}

impl Account for SalesloftAccount {
    fn admit(&mut self, request: &CallRequest, _: &InFlightCalls, now: Instant) -> Result<(), Refusal> {
        let cost = cost(request.page);
        if !self.minute.has_room(now, cost) {
            let status = StatusCode::TOO_MANY_REQUESTS;
            let body = json!({ "error": "Too many requests" });
            return Err(Refusal { limit: "minute", status, headers: vec![], body });
        }
        self.minute.spend(now, cost);
        Ok(())
    }

    fn headers(&mut self, request: &CallRequest, now: Instant) -> Vec<(&'static str, String)> {
        vec![
            ("x-ratelimit-endpoint-cost", cost(request.page).to_string()),
            ("x-ratelimit-remaining-minute", self.minute.remaining(now).to_string()),
        ]
    }

    fn cost(&self, request: &CallRequest) -> u64 {
        cost(request.page)
    }

    fn tighten(&mut self, tightening: Tightening) {
        self.minute.amount.tighten(tightening);
    }

    fn capacity(&self) -> Capacity {
        self.minute.capacity()
    }
}
