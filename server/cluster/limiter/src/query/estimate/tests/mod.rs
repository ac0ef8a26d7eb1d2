//! Tests of `Limiter::estimate`, which predicts how long a batch of calls will take. This file holds the
//! shared builders.

mod accuracy;
mod budgets;
mod crowds;
mod impossible;
mod limit_kinds;
mod pauses;
mod scopes;

use crate::model::*;

use super::HORIZON;
use crate::{Limiter, LogVersion, query::estimate};

const RESOURCE_NAME: &str = "hubspot/acme";
/// The name of the limit in resources that have only one.
const LIMIT_NAME: &str = "it";

fn seconds(secs: u64) -> Nanos {
    Nanos::from_secs(secs)
}

fn parse_stamp(time: &str) -> Stamp {
    let time: jiff::Timestamp = time.parse().unwrap();
    Stamp { cluster: ClusterTime(0), wall: WallTime(i64::try_from(time.as_nanosecond()).unwrap()) }
}

fn limit(name: &str, kind: LimitKind) -> Limit {
    Limit { max_scope_values: 100, ..Limit::new(LimitName::new(name).unwrap(), kind) }
}

fn token_bucket(capacity: u64, refill_amount: u64, refill_period: Nanos) -> LimitKind {
    LimitKind::TokenBucket(TokenBucket::new(capacity, refill_amount, refill_period))
}

fn fixed_window(amount: u64, period: Nanos) -> LimitKind {
    LimitKind::FixedWindow(FixedWindow {
        max_clock_skew: Nanos::ZERO,
        ..FixedWindow::new(amount, period, Anchor::Epoch)
    })
}

fn daily_quota(amount: u64, zone: &str) -> LimitKind {
    let anchor = Anchor::Midnight(TimeZoneName::new(zone).unwrap());
    LimitKind::FixedWindow(FixedWindow::new(amount, seconds(86_400), anchor))
}

fn sliding_window(amount: u64, period: Nanos, resolution: u32) -> LimitKind {
    LimitKind::SlidingWindow(SlidingWindow::new(amount, period, resolution))
}

/// A concurrency limit whose leases last 60 s.
fn concurrency_limit(slots: u32) -> LimitKind {
    LimitKind::Concurrency(Concurrency { lease_max: seconds(3600), ..Concurrency::new(slots, seconds(60)) })
}

fn resource(name: &str, limits: Vec<Limit>) -> Resource {
    Resource { settle_within: seconds(60), ..Resource::new(ResourceName::new(name).unwrap(), limits) }
}

/// A resource with several API keys, whose limits count each key separately.
fn resource_with_keys(limits: Vec<Limit>, keys: &[&str]) -> Resource {
    let limits = limits.into_iter().map(|limit| Limit { scope: Scope::Key, ..limit }).collect();
    let keys = keys.iter().map(|key| Label::new(key).unwrap()).collect();
    Resource { keys, ..resource(RESOURCE_NAME, limits) }
}

fn limiter_with(stamp: Stamp, resources: impl IntoIterator<Item = Resource>) -> Limiter {
    let mut limiter = Limiter::new(LogVersion::LATEST);
    for resource in resources {
        apply(&mut limiter, stamp, Command::from(resource));
    }
    limiter
}

fn limiter_with_limit(stamp: Stamp, kind: LimitKind) -> Limiter {
    limiter_with(stamp, [resource(RESOURCE_NAME, vec![limit(LIMIT_NAME, kind)])])
}

fn apply(limiter: &mut Limiter, stamp: Stamp, command: Command) -> CommandOutcome {
    let mut results = limiter.apply(stamp, &[command]).results;
    results.remove(0).unwrap()
}

/// A step of one call, which costs 1 and takes a second.
fn single_call() -> WorkStep {
    WorkStep {
        resource: ResourceName::new(RESOURCE_NAME).unwrap(),
        operation: Label::default(),
        calls: 1,
        cost: 1,
        amounts: Default::default(),
        key: Label::default(),
        call_duration: seconds(1),
    }
}

fn calls(calls: u64) -> WorkStep {
    WorkStep { calls, ..single_call() }
}

fn work(steps: Vec<WorkStep>) -> Work {
    Work { consumer: Label::new("crm").unwrap(), priority: Priority::Medium, steps, subjects: 1 }
}

fn estimate(limiter: &Limiter, stamp: Stamp, steps: Vec<WorkStep>) -> WorkEstimate {
    limiter.at(stamp).estimate(&work(steps), &[]).unwrap()
}

/// Estimates one step on a resource with one limit.
fn estimate_under_limit(kind: LimitKind, step: WorkStep) -> StepEstimate {
    let stamp = Stamp::default();
    let limiter = limiter_with_limit(stamp, kind);
    estimate(&limiter, stamp, vec![step]).steps.remove(0)
}

/// The name of the limit that the estimate blames for the step's delay, or "" if there is none.
fn bottleneck(step: &StepEstimate) -> &str {
    step.limit.as_ref().map_or("", |limit| limit.as_str())
}
