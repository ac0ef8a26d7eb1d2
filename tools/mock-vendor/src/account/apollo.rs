//! Apollo: calls a minute, an hour and a day, for each endpoint. Each window opens with the first call in it.
//!
//! The endpoint is the path.

use std::{collections::BTreeMap, time::Duration};

use http::StatusCode;
use serde_json::json;
use tokio::time::Instant;

use super::{Account, Refusal};
use crate::{
    call::CallRequest,
    in_flight::InFlightCalls,
    limit::{Capacity, FixedWindow, Tightening},
};

/// The limits of each endpoint.
#[derive(Clone, Copy, Debug)]
pub struct Apollo {
    /// The calls allowed per minute, hour and day. `None` means unlimited.
    pub amounts: [Option<u64>; 3],
    /// The lengths of the three windows.
    pub periods: [Duration; 3],
}

const PERIODS: [Duration; 3] =
    [Duration::from_secs(60), Duration::from_secs(3_600), Duration::from_secs(86_400)];

/// How one window appears in the ledger and in responses.
struct WindowNames {
    in_ledger: &'static str,
    unit: &'static str,
    limit_header: &'static str,
    left_header: &'static str,
}

const NAMES: [WindowNames; 3] = [
    WindowNames {
        in_ledger: "minute",
        unit: "minute",
        limit_header: "x-rate-limit-minute",
        left_header: "x-minute-requests-left",
    },
    WindowNames {
        in_ledger: "hourly",
        unit: "hour",
        limit_header: "x-rate-limit-hourly",
        left_header: "x-hourly-requests-left",
    },
    WindowNames {
        in_ledger: "daily",
        unit: "day",
        limit_header: "x-rate-limit-24-hour",
        left_header: "x-24-hour-requests-left",
    },
];

impl Apollo {
    /// Enrichment on the free plan.
    pub const FREE: Apollo = Apollo { amounts: [Some(50), Some(200), Some(600)], periods: PERIODS };

    /// Enrichment on a paid plan, whose longer windows are not published.
    pub const PAID_ENRICHMENT: Apollo = Apollo { amounts: [Some(1_000), None, None], periods: PERIODS };

    pub(crate) fn faster(self, factor: u32) -> Apollo {
        Apollo { periods: self.periods.map(|period| period / factor), ..self }
    }

    pub(crate) fn open_account(self) -> impl Account {
        let window = |index: usize| {
            self.amounts[index].map(|amount| FixedWindow::opened_by_first_call(amount, self.periods[index]))
        };
        let unused_windows = [window(0), window(1), window(2)];
        let tightening = Tightening { percent: 100, reported: false };
        ApolloAccount { unused_windows, endpoints: BTreeMap::new(), tightening }
    }
}

type Windows = [Option<FixedWindow>; 3];

struct ApolloAccount {
    /// Copied for each endpoint at its first call.
    unused_windows: Windows,
    endpoints: BTreeMap<String, Windows>,
    /// The percentage of the documented limits that is enforced, also for endpoints that have not been called
    /// yet.
    tightening: Tightening,
}

impl ApolloAccount {
    /// Creates the endpoint's windows if necessary, and applies the enforced percentage to them.
    fn prepare_windows(&mut self, request: &CallRequest) -> &mut Windows {
        let windows =
            self.endpoints.entry(request.path.clone()).or_insert_with(|| self.unused_windows.clone());
        for window in windows.iter_mut().flatten() {
            window.amount.tighten(self.tightening);
        }
        windows
    }
}

fn refused(names: &WindowNames, window: &FixedWindow, now: Instant) -> Refusal {
    let unit = names.unit;
    let amount = window.amount.enforced();
    let message =
        format!("The maximum number of api calls allowed for this endpoint is {amount} times per {unit}.");
    // Whole seconds: a client that waits this long is not too early.
    let seconds = window.ends_in(now).as_millis().div_ceil(1_000);
    Refusal {
        limit: names.in_ledger,
        status: StatusCode::TOO_MANY_REQUESTS,
        headers: vec![("retry-after", seconds.to_string())],
        body: json!({ "message": message }),
    }
}

impl Account for ApolloAccount {
    fn admit(&mut self, request: &CallRequest, _: &InFlightCalls, now: Instant) -> Result<(), Refusal> {
        let windows = self.prepare_windows(request);
        // Check the longest window first, so that `Retry-After` refers to it if several windows are full.
        for (window, names) in windows.iter_mut().zip(&NAMES).rev() {
            if let Some(window) = window
                && !window.has_room(now, 1)
            {
                return Err(refused(names, window, now));
            }
        }
        for window in windows.iter_mut().flatten() {
            window.spend(now, 1);
        }
        Ok(())
    }

    /// The headers of an unlimited window are present, but empty.
    fn headers(&mut self, request: &CallRequest, now: Instant) -> Vec<(&'static str, String)> {
        let mut headers = Vec::new();
        for (window, names) in self.prepare_windows(request).iter_mut().zip(&NAMES) {
            let (limit, left) = match window {
                Some(window) => (window.amount.advertised().to_string(), window.remaining(now).to_string()),
                None => (String::new(), String::new()),
            };
            headers.push((names.limit_header, limit));
            headers.push((names.left_header, left));
        }
        headers
    }

    fn cost(&self, _: &CallRequest) -> u64 {
        1
    }

    fn tighten(&mut self, tightening: Tightening) {
        self.tightening = tightening;
    }

    /// The capacity of one endpoint's shortest window.
    fn capacity(&self) -> Capacity {
        let shortest = self.unused_windows.iter().flatten().next().cloned();
        let unlimited = Capacity::Calls(usize::MAX);
        shortest.map_or(unlimited, |mut window| {
            window.amount.tighten(self.tightening);
            window.capacity()
        })
    }
}
