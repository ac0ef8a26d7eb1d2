//! Generates a random scenario of four minutes from a seed: a vendor, its traffic, and up to two incidents.

use fastrand::Rng;

use tollgate_limiter::Priority;

use crate::{
    simulation::{Job, Scenario},
    vendor::{Incident, Limit, Request, Vendor},
};

const RUN_DURATION: f64 = 240.0;

/// Generates the scenario for a seed. `random_scenarios.rs` runs thousands of them. All times are in seconds.
pub fn scenario(seed: u64) -> Scenario {
    // Multiply by a large odd constant, so that consecutive seeds give unrelated scenarios.
    let mut generator = Generator { rng: Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)) };
    let (configured_limits, mut vendor) = generator.vendor();
    let endpoints = generator.rng.usize(1..=3);
    let jobs = generator.jobs(&vendor, endpoints);
    let incident_count = generator.weighted(&[(0, 30), (1, 48), (2, 22)]);
    for _ in 0..incident_count {
        let is_lone_worker = jobs.len() == 1 && jobs[0].workers == 1;
        let Some(incident) = generator.incident(&vendor, endpoints, is_lone_worker) else { continue };
        // Keep at most one incident of each kind.
        let kind = std::mem::discriminant(&incident);
        if vendor.incidents.iter().all(|earlier| std::mem::discriminant(earlier) != kind) {
            vendor.incidents.push(incident);
        }
    }
    Scenario {
        configured_limits,
        vendor,
        jobs,
        network_delay_min: 0.001,
        jitter: 0.004,
        duration: RUN_DURATION,
        seed,
    }
}

/// A job whose requests have not been drawn yet.
struct JobPlan {
    start: f64,
    workers: usize,
    calls: f64,
}

/// Draws the parts of a scenario.
struct Generator {
    rng: Rng,
}

impl Generator {
    fn between(&mut self, min: f64, max: f64) -> f64 {
        min + (max - min) * self.rng.f64()
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.usize(..choices.len())]
    }

    /// Picks a value from `(value, weight)` pairs, with a probability proportional to its weight.
    fn weighted<T: Copy>(&mut self, choices: &[(T, u32)]) -> T {
        let mut left = self.rng.u32(..choices.iter().map(|(_, weight)| weight).sum::<u32>());
        for (choice, weight) in choices {
            if left < *weight {
                return *choice;
            }
            left -= weight;
        }
        unreachable!("the number is below the sum of the weights")
    }

    /// Returns the limits that the user configures, and a vendor that may enforce lower limits or use another
    /// algorithm.
    fn vendor(&mut self) -> (Vec<Limit>, Vendor) {
        // Choose the period of the rate limit. `None` gives a vendor with only a concurrency limit.
        let period = self.weighted(&[(Some(1.0), 26), (Some(10.0), 15), (Some(60.0), 49), (None, 10)]);
        // About a fifth of the vendors enforce only a share of the configured limit.
        let share = if self.rng.f64() < 0.21 { self.between(0.5, 0.9) } else { 1.0 };
        let enforced_amount = |amount: u32| ((f64::from(amount) * share) as u32).max(amount.div_ceil(2));
        let slots = self.one_of(&[3, 5, 10, 25]);
        let mut configured_limits = Vec::new();
        let mut limits = Vec::new();
        if let Some(period) = period {
            let rates: &[f64] =
                if period < 60.0 { &[2.0, 3.0, 5.0, 10.0] } else { &[0.5, 1.0, 1.67, 2.0, 5.0, 10.0] };
            let amount = (period * self.one_of(rates)) as u32;
            configured_limits.push(Limit::SlidingWindow { amount, period });
            limits.push(self.rate_limit(enforced_amount(amount), period));
        }
        // Some vendors with a rate limit also have a concurrency limit, which they enforce as configured.
        if period.is_none() || self.rng.f64() < 0.15 {
            configured_limits.push(Limit::Slots(slots));
            limits.push(Limit::Slots(if period.is_none() { enforced_amount(slots) } else { slots }));
        }

        // The median duration of a call is log-uniform, up to four seconds.
        let quickest = if period.is_some() { 0.05 } else { f64::from(slots) / 10.0 };
        let median_latency = quickest * (4.0 / quickest).powf(self.rng.f64());
        let (refusal_status, sends_retry_after) =
            self.weighted(&[((429, false), 46), ((429, true), 46), ((503, false), 6), ((503, true), 2)]);
        let mut vendor =
            Vendor { refusal_status, sends_retry_after, median_latency, ..Vendor::enforcing(limits[0]) };
        vendor.limits = limits;
        if share == 1.0 && self.rng.f64() < 0.09 {
            // Add an undocumented limit: twice the rate per second beside a per-minute limit, or else 60% of
            // the rate per minute. The factor 36 is 60% of 60 s.
            let rate = vendor.capacity();
            let (amount, period) = if period == Some(60.0) { (2.0 * rate, 1.0) } else { (36.0 * rate, 60.0) };
            vendor.limits.push(Limit::SlidingWindow { amount: amount.ceil() as u32, period });
        }
        (configured_limits, vendor)
    }

    /// Chooses the algorithm by which the vendor enforces this rate.
    fn rate_limit(&mut self, amount: u32, period: f64) -> Limit {
        let fixed = Limit::FixedWindow { amount, period, phase: self.between(0.0, 60.0) };
        let small_bucket = Limit::TokenBucket { amount, period, burst: amount.min(self.one_of(&[2, 5, 10])) };
        let bucket = Limit::TokenBucket { amount, period, burst: amount };
        self.weighted(&[
            (fixed, 35),
            (Limit::SlidingWindow { amount, period }, 25),
            (bucket, 25),
            (small_bucket, 15),
        ])
    }

    /// Chooses one of five traffic patterns, sized to the vendor's capacity in calls per second.
    fn jobs(&mut self, vendor: &Vendor, endpoints: usize) -> Vec<Job> {
        let capacity = vendor.capacity();
        // Allow only as many workers as make 100 calls per second together.
        let workers_max = (100.0 * vendor.median_latency) as usize;
        let workers = self.one_of(&[3, 5, 10, 20]).min(workers_max);
        let calls_per_second = |workers: usize| capacity.min(workers as f64 / vendor.median_latency);
        let mut plan = Vec::new();
        match self.rng.u32(..100) {
            // Light traffic only.
            0..25 => plan = self.light_traffic(capacity, 0.95 * RUN_DURATION),
            // Light traffic, and then one batch.
            25..45 => {
                let start = RUN_DURATION * self.between(0.3, 0.6);
                plan = self.light_traffic(capacity, start);
                let calls = (calls_per_second(workers) * self.between(20.0, 70.0)).max(30.0);
                plan.push(JobPlan { start, workers, calls });
            }
            // Several batches with breaks between them.
            45..73 => {
                let mut start = self.between(0.0, 5.0);
                while start < 0.85 * RUN_DURATION {
                    let calls = (calls_per_second(workers) * self.between(8.0, 40.0)).max(15.0);
                    plan.push(JobPlan { start, workers, calls });
                    start += calls / calls_per_second(workers) + self.between(20.0, 70.0);
                }
            }
            // One worker that is always busy.
            73..87 => plan.push(JobPlan {
                start: 0.0,
                workers: 1,
                calls: calls_per_second(1) * (RUN_DURATION + 60.0),
            }),
            // A fleet that wants more than the vendor's capacity.
            _ => {
                let fleet = ((capacity * vendor.median_latency * self.between(2.0, 4.0)).ceil() as usize)
                    .clamp(4, workers_max);
                plan.push(JobPlan {
                    start: 0.0,
                    workers: fleet,
                    calls: calls_per_second(fleet) * (RUN_DURATION + 60.0),
                });
            }
        }
        let mut jobs = Vec::new();
        for JobPlan { start, workers, calls } in plan {
            let requests = (0..calls.round() as u32).map(|_| self.request(endpoints)).collect();
            jobs.push(Job { start, workers, requests, priority: Priority::Medium });
        }
        jobs
    }

    /// Single calls at random times.
    fn light_traffic(&mut self, capacity: f64, until: f64) -> Vec<JobPlan> {
        let rate = (capacity * self.between(0.03, 0.3)).clamp(0.2, 2.0);
        (0..(rate * until) as u32)
            .map(|_| JobPlan { start: self.between(0.0, until), workers: 1, calls: 1.0 })
            .collect()
    }

    fn request(&mut self, endpoints: usize) -> Request {
        let endpoint_weights = [(0, 6), (1, 3), (2, 1)];
        Request { endpoint: self.weighted(&endpoint_weights[..endpoints]), record: self.rng.u64(..) }
    }

    /// Chooses an incident. Returns `None` if the chosen kind does not apply, such as a broken endpoint when
    /// there is only one.
    fn incident(&mut self, vendor: &Vendor, endpoints: usize, is_lone_worker: bool) -> Option<Incident> {
        let start = self.between(0.0, 0.6 * RUN_DURATION);
        // A brief incident lasts from 1 to 20 s.
        let brief_period = start..start + 20_f64.powf(self.rng.f64());
        let status = self.one_of(&[429, 500, 503]);
        // The width of each range is the weight of its kind of incident.
        Some(match self.rng.u32(..120) {
            0..30 => Incident::Outage { status: self.one_of(&[429, 429, 500, 503]), during: brief_period },
            30..50 => {
                // Avoid 429 with a single worker. It could not tell one refused record from an exhausted
                // limit, and would be right to wait.
                let status = if is_lone_worker && status == 429 { 500 } else { status };
                let has_retry_after = status == 429 && self.rng.f64() < 0.3;
                let retry_after = if has_retry_after { Some(self.one_of(&[1.0, 5.0, 30.0])) } else { None };
                Incident::BadRecords { share: self.between(0.01, 0.05), status, retry_after }
            }
            50..70 => Incident::RandomFailures { share: self.between(0.01, 0.08), status },
            70..85 => {
                let during = start..start + self.between(30.0, 90.0);
                Incident::OtherProgram { rate: vendor.capacity() * self.between(0.2, 0.6), during }
            }
            // Another program has used up most of the window just before the start.
            85..101 => match vendor.limits[0] {
                Limit::SlidingWindow { amount, period }
                | Limit::FixedWindow { amount, period, .. }
                | Limit::SlidingCounter { amount, period, .. }
                | Limit::TokenBucket { amount, period, .. }
                    if period > 1.0 =>
                {
                    Incident::QuotaUsedBeforeStart {
                        calls: (f64::from(amount) * self.between(0.7, 1.0)) as u32,
                        within: period / 5.0,
                    }
                }
                _ => return None,
            },
            _ if endpoints == 1 => return None,
            number => {
                let is_permanent = number < 114;
                let during = if is_permanent { 0.0..f64::INFINITY } else { brief_period };
                Incident::BrokenEndpoint { endpoint: endpoints - 1, status: self.one_of(&[500, 503]), during }
            }
        })
    }
}
