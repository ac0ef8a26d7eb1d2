//! A simulated vendor for the controller's tests. It enforces its limits on arriving calls, and can have
//! incidents such as outages. It shares no code with the limiter. Times are seconds.

use std::{collections::VecDeque, ops::Range};

/// How long a refusal or an error takes.
const FAILURE_LATENCY: f64 = 0.02;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Limit {
    SlidingWindow {
        amount: u32,
        period: f64,
    },
    /// `phase` shifts the boundaries of the windows.
    FixedWindow {
        amount: u32,
        period: f64,
        phase: f64,
    },
    /// This fixed window's calls, plus a falling share of the last window's, as HAProxy counts.
    SlidingCounter {
        amount: u32,
        period: f64,
        phase: f64,
    },
    /// With a burst of 1, this is nginx's `limit_req`.
    TokenBucket {
        amount: u32,
        period: f64,
        burst: u32,
    },
    /// A concurrency limit: the maximum number of calls in flight.
    Slots(u32),
}

#[derive(Clone, Debug)]
pub enum Incident {
    /// All calls get this status.
    Outage { status: u16, during: Range<f64> },
    /// The calls of one endpoint get this status.
    BrokenEndpoint { endpoint: usize, status: u16, during: Range<f64> },
    /// This share of the records always gets this status, with this `Retry-After`.
    BadRecords { share: f64, status: u16, retry_after: Option<f64> },
    /// This share of the tries gets this status.
    RandomFailures { share: f64, status: u16 },
    /// Other programs make this many calls per second. Their calls are served even beyond the limit.
    OtherProgram { rate: f64, during: Range<f64> },
    /// Another program has made this many calls in the last `within` seconds before the start.
    QuotaUsedBeforeStart { calls: u32, within: f64 },
}

#[derive(Clone, Debug)]
pub struct Vendor {
    pub limits: Vec<Limit>,
    /// The limits apply only during this time.
    pub enforces_during: Range<f64>,
    /// The limits count only the calls of this endpoint.
    pub limited_endpoint: Option<usize>,
    /// The status of a refusal.
    pub refusal_status: u16,
    /// Whether refusals and outages come with a truthful `Retry-After`.
    pub sends_retry_after: bool,
    /// The median duration of a call.
    pub median_latency: f64,
    pub incidents: Vec<Incident>,
    pub penalty: Option<Penalty>,
    /// Whether refused calls count against the limits too.
    pub counts_refused: bool,
}

/// A time after each excess in which the vendor refuses all calls.
#[derive(Clone, Copy, Debug)]
pub struct Penalty {
    pub duration: f64,
    /// Whether each refused call starts the penalty again.
    pub is_renewed: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub endpoint: usize,
    /// The id of the data record that the request is about. Retries have the same id.
    pub record: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Response {
    pub status: u16,
    /// The `Retry-After` header.
    pub retry_after: Option<f64>,
    /// How long the vendor takes to respond.
    pub latency: f64,
    pub is_over_limit: bool,
}

/// A vendor during one run.
pub struct RunningVendor<'a> {
    vendor: &'a Vendor,
    counters: Vec<LimitCounter>,
    /// The times of other programs' calls.
    external_calls: VecDeque<f64>,
    penalty_until: f64,
    random: fastrand::Rng,
}

/// Counts the use of one limit.
struct LimitCounter {
    limit: Limit,
    /// When each counted call stops counting, in ascending order.
    expiry_times: VecDeque<f64>,
    /// When a bucket is full again.
    full_at: f64,
}

/// A number from 0 to 1 that is the same for each try of a record. Each `salt` gives an independent number.
fn random_for(record: u64, salt: u64) -> f64 {
    // Multiply by a large odd constant and discard the first number, so that consecutive records give
    // unrelated results.
    let mut random = fastrand::Rng::with_seed(record.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ salt);
    random.u64(..);
    random.f64()
}

/// Whether the record is among the `share` of all records that always fail.
fn is_bad_record(record: u64, share: f64) -> bool {
    let salt = 1;
    random_for(record, salt) < share
}

impl Limit {
    /// The calls per second that the limit allows if each takes `median_latency`.
    pub fn rate(self, median_latency: f64) -> f64 {
        match self {
            Limit::SlidingWindow { amount, period }
            | Limit::FixedWindow { amount, period, .. }
            | Limit::SlidingCounter { amount, period, .. }
            | Limit::TokenBucket { amount, period, .. } => f64::from(amount) / period,
            Limit::Slots(slots) => f64::from(slots) / median_latency,
        }
    }
}

impl Vendor {
    pub fn enforcing(limit: Limit) -> Vendor {
        Vendor {
            limits: vec![limit],
            enforces_during: 0.0..f64::INFINITY,
            limited_endpoint: None,
            refusal_status: 429,
            sends_retry_after: false,
            median_latency: 0.1,
            incidents: Vec::new(),
            penalty: None,
            counts_refused: false,
        }
    }

    /// The calls per second that the vendor serves.
    pub fn capacity(&self) -> f64 {
        self.limits.iter().map(|limit| limit.rate(self.median_latency)).fold(f64::INFINITY, f64::min)
    }

    /// Whether the request can succeed at some time.
    pub fn can_succeed(&self, request: Request) -> bool {
        !self.incidents.iter().any(|incident| match incident {
            Incident::BrokenEndpoint { endpoint, during, .. } => {
                *endpoint == request.endpoint && during.end.is_infinite()
            }
            Incident::BadRecords { share, .. } => is_bad_record(request.record, *share),
            _ => false,
        })
    }

    /// Starts a run with unused limits, and schedules the calls of other programs.
    pub fn start(&self, seed: u64) -> RunningVendor<'_> {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut external_calls = Vec::new();
        for incident in &self.incidents {
            match incident {
                Incident::QuotaUsedBeforeStart { calls, within } => {
                    external_calls.extend((0..*calls).map(|_| -within * random.f64()))
                }
                Incident::OtherProgram { rate, during } => {
                    let length = during.end - during.start;
                    for _ in 0..(rate * length) as u32 {
                        external_calls.push(during.start + length * random.f64());
                    }
                }
                _ => {}
            }
        }
        external_calls.sort_by(f64::total_cmp);
        let counter = |limit: &Limit| LimitCounter {
            limit: *limit,
            expiry_times: VecDeque::new(),
            full_at: f64::NEG_INFINITY,
        };
        RunningVendor {
            vendor: self,
            counters: self.limits.iter().map(counter).collect(),
            external_calls: external_calls.into(),
            penalty_until: 0.0,
            random,
        }
    }
}

impl RunningVendor<'_> {
    /// Answers a request. Checks for an outage, then the limits, and then other faults. A call that passes
    /// the limits counts against them even if it fails.
    pub fn respond(&mut self, request: Request, now: f64) -> Response {
        let vendor = self.vendor;
        self.count_external_calls(now);
        let failure = |status, retry_after: Option<f64>| Response {
            status,
            retry_after: retry_after.map(f64::ceil),
            latency: FAILURE_LATENCY,
            is_over_limit: false,
        };
        for incident in &vendor.incidents {
            if let Incident::Outage { status, during } = incident
                && during.contains(&now)
            {
                return failure(*status, vendor.sends_retry_after.then_some(during.end - now));
            }
        }

        let is_limited = vendor.enforces_during.contains(&now)
            && vendor.limited_endpoint.is_none_or(|limited| limited == request.endpoint);
        if is_limited && self.time_until_room(now) > 0.0 {
            if let Some(penalty) = vendor.penalty
                && (penalty.is_renewed || self.penalty_until <= now)
            {
                self.penalty_until = now + penalty.duration;
            }
            if vendor.counts_refused {
                self.counters.iter_mut().for_each(|counter| counter.count(now, FAILURE_LATENCY));
            }
            let time_until_room = self.time_until_room(now);
            return Response {
                is_over_limit: true,
                ..failure(vendor.refusal_status, vendor.sends_retry_after.then_some(time_until_room))
            };
        }

        let response = match self.fault(request, now) {
            Some((status, retry_after)) => failure(status, retry_after),
            None => Response {
                status: 200,
                retry_after: None,
                latency: self.latency_for(request.record),
                is_over_limit: false,
            },
        };
        if is_limited {
            self.counters.iter_mut().for_each(|counter| counter.count(now, response.latency));
        }
        response
    }

    /// The status and `Retry-After` with which an incident fails this request, if any does.
    fn fault(&mut self, request: Request, now: f64) -> Option<(u16, Option<f64>)> {
        self.vendor.incidents.iter().find_map(|incident| match incident {
            Incident::BrokenEndpoint { endpoint, status, during }
                if *endpoint == request.endpoint && during.contains(&now) =>
            {
                Some((*status, None))
            }
            Incident::BadRecords { share, status, retry_after } if is_bad_record(request.record, *share) => {
                Some((*status, *retry_after))
            }
            Incident::RandomFailures { share, status } if self.random.f64() < *share => Some((*status, None)),
            _ => None,
        })
    }

    /// Durations are log-normal, by the Box-Muller transform.
    fn latency_for(&self, record: u64) -> f64 {
        let normal = (-2.0 * (1.0 - random_for(record, 2)).ln()).sqrt()
            * (std::f64::consts::TAU * random_for(record, 3)).cos();
        self.vendor.median_latency * (0.5 * normal).exp()
    }

    /// The time until all limits allow another call, and no penalty is in force.
    fn time_until_room(&mut self, now: f64) -> f64 {
        self.counters
            .iter_mut()
            .map(|counter| counter.time_until_room(now))
            .fold(self.penalty_until - now, f64::max)
    }

    fn count_external_calls(&mut self, now: f64) {
        while let Some(&time) = self.external_calls.front().filter(|time| **time <= now) {
            self.external_calls.pop_front();
            let latency = self.vendor.median_latency;
            self.counters.iter_mut().for_each(|counter| counter.count(time, latency));
        }
    }
}

impl LimitCounter {
    /// The time until the limit allows another call. It is zero or negative if there is room now.
    fn time_until_room(&mut self, now: f64) -> f64 {
        match self.limit {
            Limit::TokenBucket { amount, period, burst } => {
                // The bucket has its first token when only the other `burst - 1` remain to be refilled.
                let refill_time_of_others = f64::from(burst - 1) * period / f64::from(amount);
                self.full_at - refill_time_of_others - now
            }
            Limit::SlidingCounter { amount, period, phase } => {
                self.expiry_times.retain(|end| now < *end);
                // Each call fades out during the window before its expiry.
                let used: f64 = self.expiry_times.iter().map(|end| ((end - now) / period).min(1.0)).sum();
                if used < f64::from(amount) { 0.0 } else { period - (now + phase).rem_euclid(period) }
            }
            Limit::SlidingWindow { amount, .. }
            | Limit::FixedWindow { amount, .. }
            | Limit::Slots(amount) => {
                while self.expiry_times.front().is_some_and(|end| *end <= now) {
                    self.expiry_times.pop_front();
                }
                // Find the call whose end leaves fewer than `amount` calls. There is none if the limit has
                // room now.
                let blocking = self.expiry_times.len().checked_sub(amount as usize);
                blocking.map_or(0.0, |blocking| self.expiry_times[blocking] - now)
            }
        }
    }

    /// Counts a call that arrives `now` and lasts for `latency` seconds.
    fn count(&mut self, now: f64, latency: f64) {
        let end = match self.limit {
            Limit::TokenBucket { amount, period, burst } => {
                let time_per_token = period / f64::from(amount);
                // Take one token. Other programs can overdraw the bucket, but by at most one token.
                self.full_at =
                    (self.full_at.max(now) + time_per_token).min(now + f64::from(burst + 1) * time_per_token);
                return;
            }
            Limit::SlidingWindow { period, .. } => now + period,
            Limit::FixedWindow { period, phase, .. } => now + period - (now + phase).rem_euclid(period),
            Limit::SlidingCounter { period, phase, .. } => {
                now + 2.0 * period - (now + phase).rem_euclid(period)
            }
            Limit::Slots(_) => now + latency,
        };
        self.expiry_times.insert(self.expiry_times.partition_point(|other| *other <= end), end);
    }
}
