//! The terms on which the work is simulated: the resource's own, without limits that are counted elsewhere or
//! stop nobody, and with limits that are lengthened and enlarged by the same factor until the work has no
//! more than [`CHUNKS`] windows.
//!
//! A window that is k times as large and k times as long lets the same through in the long run; so does a
//! bucket that is as large as a chunk. Over the whole work the difference is one such window at most. But
//! where several limits delay the calls in turn, it matters in what portions one limit lets through the calls
//! that another counts: a sliding window counts for longer what came together, and a window that ends just
//! after the next call may begin delays each call. Limits that have many windows in the work are therefore
//! lengthened together; what is left of the difference is several percent.

use super::{CHUNKS, HORIZON, call_group::CallGroup};
use crate::{
    apply::{budget::budget_of, operations},
    counter::most,
    model::{Acquire, Anchor, Limit, LimitKind, LimitName, MAX_AMOUNT, Nanos, Resource, Scope},
};

/// The least number of windows that the work keeps of a limit that is lengthened for the sake of others: so
/// one of them is half a hundredth of the work at most.
const WINDOWS_MIN: u128 = 200;

/// The terms for these groups of calls, which are spread over so many subjects. Also sets their chunks, so that they fit.
pub(super) fn terms(definition: &Resource, subjects: u64, groups: &mut [CallGroup]) -> Resource {
    let mut terms = definition.clone();
    // Permits are released at the moment of their grant.
    terms.settle_within = Nanos(1);
    // Nobody can predict how long a vendor fails, nor how its probes will end: the vendor is assumed to be
    // well.
    terms.circuit_breaker = None;
    terms.limits.retain(is_carried_out);
    terms
        .limits
        .iter_mut()
        .filter(|limit| limit.scope == Scope::Subject)
        .for_each(|limit| join(limit, subjects));
    lengthen(&mut terms, groups);
    let together = groups.len() as u64;
    for group in groups.iter_mut() {
        let fit = terms.limits.iter().filter(|limit| !matches!(limit.kind, LimitKind::TokenBucket(_)));
        let fit = fit
            .filter_map(|limit| Some(obtainable(&terms, limit, &group.call) / weight(limit, &group.call)?));
        group.chunk = fit
            .chain([group.most_together(), (group.calls * together).div_ceil(CHUNKS)])
            .min()
            .map_or(1, |chunk| chunk.max(1));
    }
    enlarge(&mut terms, groups);
    terms
}

/// Makes one limit of those of all subjects: calls that are spread evenly use them up together. Nobody has used any of it.
fn join(limit: &mut Limit, subjects: u64) {
    limit.scope = Scope::Resource;
    let all = |amount: &mut u64| *amount = amount.saturating_mul(subjects).min(MAX_AMOUNT.max(*amount));
    match &mut limit.kind {
        LimitKind::TokenBucket(bucket) => {
            all(&mut bucket.capacity);
            all(&mut bucket.refill_amount);
        }
        LimitKind::LeakyBucket(bucket) => all(&mut bucket.amount),
        LimitKind::FixedWindow(window) => all(&mut window.amount),
        LimitKind::SlidingWindow(window) => all(&mut window.amount),
        LimitKind::Concurrency(_) => {}
    }
}

/// Enlarges buckets so that each consumer's part of them holds a chunk, beside what they keep back for late calls: else every chunk
/// would wait for that again.
fn enlarge(terms: &mut Resource, groups: &[CallGroup]) {
    let capacity = |limit: &Limit| {
        let whole = limit.kind.amount();
        let needed = groups.iter().filter_map(|group| {
            let chunk = u128::from(weight(limit, &group.call)? * group.chunk);
            let chunk = chunk
                + if group.chunk > 1 {
                    refilled_within(terms.dispatch_tolerance, limit).min(chunk)
                } else {
                    0
                };
            let part = u128::from(obtainable(terms, limit, &group.call));
            u64::try_from((chunk * u128::from(whole)).div_ceil(part)).ok()
        });
        needed.max().unwrap_or_default().clamp(whole, MAX_AMOUNT.max(whole))
    };
    let capacities: Vec<u64> = terms.limits.iter().map(capacity).collect();
    for (limit, capacity) in terms.limits.iter_mut().zip(capacities) {
        if let LimitKind::TokenBucket(bucket) = &mut limit.kind {
            bucket.capacity = capacity;
        }
    }
}

/// Rounded up; 0 if the limit is no token bucket.
fn refilled_within(span: Nanos, limit: &Limit) -> u128 {
    let LimitKind::TokenBucket(bucket) = &limit.kind else { return 0 };
    (u128::from(span.0) * u128::from(bucket.refill_amount)).div_ceil(bucket.refill_period.0.max(1).into())
}

/// What the caller can have of a limit at once while all other budgets keep their reserves.
fn obtainable(resource: &Resource, limit: &Limit, call: &Acquire) -> u64 {
    let whole = limit.kind.amount();
    let own = budget_of(resource, &call.consumer);
    let (mut left, mut ceiling) = (whole, whole);
    for (budget, share) in resource.shares_of(limit) {
        if own.is_some_and(|own| own.name == budget.name) {
            ceiling = limit.kind.percent(share.ceiling_percent);
        } else {
            left -= limit.kind.percent(share.reserve_percent).min(left);
        }
    }
    left.min(ceiling).max(1)
}

/// The first limit that never grants as much at once as the call needs.
pub(super) fn too_small<'a>(definition: &'a Resource, call: &Acquire) -> Option<&'a LimitName> {
    let enforced = definition.limits.iter().filter(|limit| !limit.shadow);
    let exceeds = |limit: &&Limit| {
        let most = most(&limit.kind).map(|_| obtainable(definition, limit, call));
        most.zip(weight(limit, call)).is_some_and(|(most, weight)| weight > most)
    };
    let mut too_small = enforced.filter(exceeds);
    too_small.next().map(|limit| &limit.name)
}

/// Removes from the call the amounts that only count for limits that are not simulated.
pub(super) fn strip(definition: &Resource, call: &mut Acquire) {
    call.amounts.retain(|dimension, _| {
        let mut carried_out = definition.limits.iter().filter(|limit| is_carried_out(limit));
        carried_out.any(|limit| limit.dimension.as_ref() == Some(dimension))
    });
}

fn is_carried_out(limit: &Limit) -> bool {
    !limit.shadow && limit.kind.concurrency().is_none()
}

/// What a call weighs on a limit; none if the limit does not apply to it.
fn weight(limit: &Limit, call: &Acquire) -> Option<u64> {
    let weight = limit.weight(call.cost, &call.amounts);
    (weight > 0 && operations::applies(&limit.operations, &call.operation)).then_some(weight)
}

fn lengthen(terms: &mut Resource, groups: &[CallGroup]) {
    let factors = factors(terms, groups);
    let windows = terms.limits.iter().zip(&factors).filter(|(limit, _)| limit.kind.is_window());
    // A call that may arrive in two windows counts in both: the part of the windows in which calls may stays the same.
    let tolerance_factor = windows.map(|(_, factor)| *factor).min().unwrap_or(1);
    let tolerance = terms.dispatch_tolerance.0;
    let slowest = groups.iter().map(|group| group.call_duration.0).max().unwrap_or(0);
    terms.dispatch_tolerance.0 *= tolerance_factor;
    for (limit, factor) in terms.limits.iter_mut().zip(factors) {
        // These windows are longer than their period by the time of a call, up to the tolerance.
        let beyond = tolerance.min(slowest) * (factor - tolerance_factor.min(factor));
        match &mut limit.kind {
            LimitKind::TokenBucket(_) | LimitKind::Concurrency(_) => {}
            LimitKind::LeakyBucket(bucket) => {
                bucket.amount *= factor;
                bucket.period.0 *= factor;
            }
            LimitKind::FixedWindow(window) => {
                window.amount *= factor;
                window.period.0 *= factor;
                window.max_clock_skew.0 *= factor;
                if window.anchor == Anchor::FirstRequest {
                    window.period.0 += beyond;
                }
            }
            LimitKind::SlidingWindow(window) => {
                window.amount *= factor;
                window.period.0 = window.period.0 * factor + beyond;
            }
        }
    }
}

/// How many times longer each limit becomes: no more than it needs itself, unless another limit needs more.
/// Limits that are about equally tight let as much through together as before only if all of them are
/// lengthened alike; for a bucket, enlarging it is enough.
fn factors(terms: &Resource, groups: &[CallGroup]) -> Vec<u64> {
    let windows: Vec<u128> = terms.limits.iter().map(|limit| windows(terms, limit, groups)).collect();
    let needed = |windows: u128| u64::try_from(windows.div_ceil(u128::from(CHUNKS))).unwrap_or(u64::MAX);
    let limits = || terms.limits.iter().zip(&windows);
    let own = limits().map(|(limit, windows)| match limit.kind {
        LimitKind::TokenBucket(_) => needed(*windows),
        _ => needed(*windows).clamp(1, longest(&limit.kind)),
    });
    let most = u128::from(own.max().unwrap_or(1));
    let alike = |windows: u128| u64::try_from(most.min(windows / WINDOWS_MIN)).unwrap_or(u64::MAX);
    let factor = |limit: &Limit, windows| alike(windows).max(needed(windows)).clamp(1, longest(&limit.kind));
    limits().map(|(limit, windows)| factor(limit, *windows)).collect()
}

/// How many windows of the limit the work takes.
fn windows(terms: &Resource, limit: &Limit, groups: &[CallGroup]) -> u128 {
    let weighs = |group: &CallGroup| Some(u128::from(weight(limit, &group.call)?) * u128::from(group.calls));
    let work: u128 = groups.iter().filter_map(weighs).sum();
    let part = groups.iter().map(|group| obtainable(terms, limit, &group.call)).min();
    work / u128::from(part.unwrap_or(1))
}

/// How many times longer a limit can become at most. What follows dates stays as it is; and periods beyond the horizon need not
/// be told apart.
fn longest(kind: &LimitKind) -> u64 {
    let period = match kind {
        LimitKind::LeakyBucket(bucket) => bucket.period,
        LimitKind::FixedWindow(window) if window.anchor.nominal_period().is_some() => return 1,
        LimitKind::FixedWindow(window) => window.period,
        LimitKind::SlidingWindow(window) => window.period,
        LimitKind::TokenBucket(_) | LimitKind::Concurrency(_) => return 1,
    };
    (HORIZON.0 / period.0.max(1)).min(MAX_AMOUNT / kind.amount().max(1)).max(1)
}
