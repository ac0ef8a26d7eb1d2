//! Scales up a resource's limits, so that the duration of a large job can be estimated in few simulation
//! steps. For example, 10 calls per second become 1,000 calls per 100 seconds, and many calls are granted as
//! one request (a *chunk*). Each limit is scaled until the work spans at most [`CHUNKS`] windows. Shadow
//! limits are omitted. So are concurrency limits, which `slots.rs` simulates.
//!
//! A window that is k times as large and k times as long has the same sustained rate, and so does a bucket
//! that is enlarged to hold a chunk. Over the whole work, the error is at most one such window.
//!
//! If several limits delay the calls in turn, the result also depends on the size of the bursts that one
//! limit passes to another. To keep those in proportion, limits with many windows in the work are scaled by
//! the same factor. The remaining error is several percent.

use super::{CHUNKS, HORIZON, call_group::CallGroup};
use crate::{
    limits::budget_of,
    model::{Acquire, Anchor, Limit, LimitKind, LimitName, MAX_AMOUNT, Nanos, Resource, Scope},
};

/// The simulation may lengthen a limit's window so that all limits are scaled alike. The planned work must
/// still span at least this many such windows, which keeps the error of one window within 0.5 %.
const WINDOWS_MIN: u128 = 200;

/// Returns a copy of the resource's definition whose limits are scaled up, so that `groups` can be simulated
/// in few steps.
///
/// `subjects` is the number of subjects over which the calls are spread. Also sets each group's `chunk_size`,
/// the number of calls that are simulated as one request, to a size that fits the limits.
pub(super) fn scaled_definition(definition: &Resource, subjects: u64, groups: &mut [CallGroup]) -> Resource {
    let mut scaled = definition.clone();
    // `settle_within` keeps a permit around so that its cost can be corrected later. The simulation releases
    // each permit immediately, so use the shortest possible time.
    scaled.settle_within = Nanos(1);
    // Outages and recoveries cannot be predicted, so assume that the vendor is healthy.
    scaled.circuit_breaker = None;
    scaled.limits.retain(is_simulated);
    for limit in &mut scaled.limits {
        if limit.scope == Scope::Subject {
            merge_subjects(limit, subjects);
        }
    }

    lengthen_periods(&mut scaled, groups);
    let group_count = groups.len() as u64;
    for group in groups.iter_mut() {
        group.chunk_size = chunk_size(&scaled, group, group_count);
    }
    enlarge_buckets(&mut scaled, groups);
    scaled
}

/// How many calls of the group are simulated as one request. The groups share [`CHUNKS`] requests, and each
/// must fit the limits.
fn chunk_size(scaled: &Resource, group: &CallGroup, group_count: u64) -> u64 {
    let mut chunk = (group.calls * group_count).div_ceil(CHUNKS).min(group.max_chunk_size());
    for limit in &scaled.limits {
        // A token bucket is enlarged to hold the chunk instead.
        if matches!(limit.kind, LimitKind::TokenBucket(_)) {
            continue;
        }
        if let Some(weight) = weight(scaled, limit, &group.call) {
            chunk = chunk.min(largest_request(scaled, limit, &group.call) / weight);
        }
    }
    chunk.max(1)
}

/// Replaces a per-subject limit with one resource-wide limit that is `subjects` times as large, and starts
/// out unused.
///
/// This is equivalent if the calls are spread evenly, because all subjects then run out at the same time.
fn merge_subjects(limit: &mut Limit, subjects: u64) {
    limit.scope = Scope::Resource;
    match &mut limit.kind {
        LimitKind::TokenBucket(bucket) => {
            multiply(&mut bucket.capacity, subjects);
            multiply(&mut bucket.refill_amount, subjects);
        }
        LimitKind::LeakyBucket(bucket) => multiply(&mut bucket.amount, subjects),
        LimitKind::FixedWindow(window) => multiply(&mut window.amount, subjects),
        LimitKind::SlidingWindow(window) => multiply(&mut window.amount, subjects),
        LimitKind::Concurrency(_) => {}
    }
}

/// Multiplies an amount, but does not raise it above `MAX_AMOUNT`.
fn multiply(amount: &mut u64, factor: u64) {
    *amount = amount.saturating_mul(factor).min(MAX_AMOUNT.max(*amount));
}

/// Raises each token bucket's capacity, so that the simulation can grant a whole chunk of calls as one
/// request.
///
/// The consumer's share of the bucket must hold the chunk, plus the safety margin that the bucket withholds
/// for calls still on their way to the vendor. Otherwise every chunk would wait for that margin to refill.
fn enlarge_buckets(scaled: &mut Resource, groups: &[CallGroup]) {
    let capacities: Vec<u64> =
        scaled.limits.iter().map(|limit| needed_capacity(scaled, limit, groups)).collect();
    for (limit, capacity) in scaled.limits.iter_mut().zip(capacities) {
        if let LimitKind::TokenBucket(bucket) = &mut limit.kind {
            bucket.capacity = capacity;
        }
    }
}

/// The capacity at which the consumer's share of a bucket holds a chunk of any group.
fn needed_capacity(scaled: &Resource, limit: &Limit, groups: &[CallGroup]) -> u64 {
    let defined = limit.kind.amount();
    let mut capacity = defined;
    for group in groups {
        let Some(weight) = weight(scaled, limit, &group.call) else { continue };
        let mut needed_share = u128::from(weight * group.chunk_size);
        if group.chunk_size > 1 {
            needed_share += refilled_within(scaled.dispatch_tolerance, limit).min(needed_share);
        }
        let current_share = u128::from(largest_request(scaled, limit, &group.call));
        // The share grows in proportion to the capacity: for a share of 25% to hold 100, the bucket must
        // hold 400. If no capacity is large enough, the simulation shrinks the chunk instead.
        if let Ok(needed) = u64::try_from((needed_share * u128::from(defined)).div_ceil(current_share)) {
            capacity = capacity.max(needed);
        }
    }
    capacity.min(MAX_AMOUNT.max(defined))
}

/// The amount that a token bucket refills within `span`, rounded up. Zero for other kinds of limits.
fn refilled_within(span: Nanos, limit: &Limit) -> u128 {
    let LimitKind::TokenBucket(bucket) = &limit.kind else { return 0 };
    (u128::from(span.0) * u128::from(bucket.refill_amount)).div_ceil(bucket.refill_period.0.max(1).into())
}

/// The largest amount that the call's consumer can take from a limit at once. It excludes the capacity that
/// is reserved for other budgets, and is capped at the maximum share of the consumer's own budget.
fn largest_request(resource: &Resource, limit: &Limit, call: &Acquire) -> u64 {
    let whole = limit.kind.amount();
    let own_budget = budget_of(resource, &call.consumer);
    let mut unreserved = whole;
    let mut ceiling = whole;
    for (budget, share) in resource.shares_of(limit) {
        if own_budget.is_some_and(|own_budget| own_budget.name == budget.name) {
            ceiling = limit.kind.percent(share.ceiling_percent);
        } else {
            unreserved -= limit.kind.percent(share.reserve_percent).min(unreserved);
        }
    }
    unreserved.min(ceiling).max(1)
}

/// Finds the first limit that can never grant this call, because the call needs more than its consumer can
/// take from that limit at once.
pub(super) fn first_too_small_limit<'a>(definition: &'a Resource, call: &Acquire) -> Option<&'a LimitName> {
    for limit in &definition.limits {
        if is_simulated(limit)
            && let Some(weight) = weight(definition, limit, call)
            && weight > largest_request(definition, limit, call)
        {
            return Some(&limit.name);
        }
    }
    None
}

/// Removes the call's amounts, such as `input_tokens`, whose dimension is not counted by any of the simulated
/// limits. The simulation omits shadow limits and concurrency limits.
pub(super) fn remove_unsimulated_amounts(definition: &Resource, call: &mut Acquire) {
    call.amounts.retain(|dimension, _| {
        let mut simulated = definition.limits.iter().filter(|limit| is_simulated(limit));
        simulated.any(|limit| limit.dimension.as_ref() == Some(dimension))
    });
}

pub(super) fn is_simulated(limit: &Limit) -> bool {
    !limit.shadow && limit.kind.concurrency().is_none()
}

/// The amount that a call debits from a limit, or `None` if the limit does not apply to it.
fn weight(resource: &Resource, limit: &Limit, call: &Acquire) -> Option<u64> {
    let weight = limit.weight(call.cost, &call.amounts);
    (weight > 0 && resource.applies(limit, &call.operation, &call.amounts)).then_some(weight)
}

/// Multiplies the period and the amount of each window and leaky bucket by the same factor.
fn lengthen_periods(scaled: &mut Resource, groups: &[CallGroup]) {
    let factors = scale_factors(scaled, groups);
    let windows = scaled.limits.iter().zip(&factors).filter(|(limit, _)| limit.kind.is_window());
    // A call granted within one dispatch tolerance of a window boundary counts in both windows. The
    // simulation lengthens the windows, so lengthen the tolerance too. The fraction of calls that count twice
    // then stays the same.
    let tolerance_factor = windows.map(|(_, factor)| *factor).min().unwrap_or(1);
    let tolerance = scaled.dispatch_tolerance.0;
    let longest_call = groups.iter().map(|group| group.call_duration.0).max().unwrap_or(0);
    scaled.dispatch_tolerance.0 *= tolerance_factor;
    for (limit, factor) in scaled.limits.iter_mut().zip(factors) {
        // In a sliding or first-request window, capacity returns only after the period plus the call's
        // duration (capped at the dispatch tolerance). That extra time must grow with the window, so add the
        // missing part to the scaled period.
        let missing_factor = factor.saturating_sub(tolerance_factor);
        let extra_period = tolerance.min(longest_call) * missing_factor;
        lengthen_period(&mut limit.kind, factor, extra_period);
    }
}

/// Multiplies one limit's period and amount by `factor`. A sliding or first-request window also gains
/// `extra_nanos`.
fn lengthen_period(kind: &mut LimitKind, factor: u64, extra_nanos: u64) {
    match kind {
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
                window.period.0 += extra_nanos;
            }
        }
        LimitKind::SlidingWindow(window) => {
            window.amount *= factor;
            window.period.0 = window.period.0 * factor + extra_nanos;
        }
    }
}

/// Chooses the factor by which the simulation scales up each limit.
///
/// Each limit needs a minimum factor to keep the simulation short. Where possible, all limits get the same
/// factor, because scaling two similarly tight limits differently would change their combined throughput. A
/// token bucket gets factor 1, because `enlarge_buckets` raises its capacity instead.
fn scale_factors(scaled: &Resource, groups: &[CallGroup]) -> Vec<u64> {
    let window_counts: Vec<u128> =
        scaled.limits.iter().map(|limit| windows_needed(scaled, limit, groups)).collect();

    let common = common_factor(&scaled.limits, &window_counts);

    // Give each limit the common factor, but lower it if the work would then span fewer than `WINDOWS_MIN` of
    // the limit's windows.
    let mut factors = Vec::new();
    for (limit, &windows) in scaled.limits.iter().zip(&window_counts) {
        let accurate_up_to = u64::try_from(windows / WINDOWS_MIN).unwrap_or(u64::MAX);
        let factor = common.min(accurate_up_to).max(needed_factor(windows));
        factors.push(factor.clamp(1, max_factor(&limit.kind)));
    }
    factors
}

/// The largest factor that any limit needs. `window_counts` holds the number of windows that the work spans
/// in each limit.
fn common_factor(limits: &[Limit], window_counts: &[u128]) -> u64 {
    let mut common = 0;
    for (limit, &windows) in limits.iter().zip(window_counts) {
        let needed = match limit.kind {
            // A token bucket is not lengthened, but its bursts grow with the chunks, so the other limits must
            // grow alike.
            LimitKind::TokenBucket(_) => needed_factor(windows),
            _ => needed_factor(windows).clamp(1, max_factor(&limit.kind)),
        };
        common = common.max(needed);
    }
    common
}

/// The factor that reduces this many windows to at most [`CHUNKS`].
fn needed_factor(windows: u128) -> u64 {
    u64::try_from(windows.div_ceil(u128::from(CHUNKS))).unwrap_or(u64::MAX)
}

/// How many of the limit's windows the planned calls need: their total cost, divided by the amount available
/// per window.
fn windows_needed(scaled: &Resource, limit: &Limit, groups: &[CallGroup]) -> u128 {
    let mut total_cost = 0;
    for group in groups {
        if let Some(weight) = weight(scaled, limit, &group.call) {
            total_cost += u128::from(weight) * u128::from(group.calls);
        }
    }
    let amount_per_window = groups.iter().map(|group| largest_request(scaled, limit, &group.call)).min();
    total_cost / u128::from(amount_per_window.unwrap_or(1))
}

/// The largest factor by which the simulation may multiply a limit's period and amount. It is 1 for calendar
/// days, weeks and months, which have only a nominal period. The scaled period must not exceed [`HORIZON`],
/// the longest simulated time.
fn max_factor(kind: &LimitKind) -> u64 {
    let period = match kind {
        LimitKind::LeakyBucket(bucket) => bucket.period,
        LimitKind::FixedWindow(window) if window.anchor.nominal_period().is_some() => return 1,
        LimitKind::FixedWindow(window) => window.period,
        LimitKind::SlidingWindow(window) => window.period,
        LimitKind::TokenBucket(_) | LimitKind::Concurrency(_) => return 1,
    };
    (HORIZON.0 / period.0.max(1)).min(MAX_AMOUNT / kind.amount().max(1)).max(1)
}
