//! Vendors report their remaining quota in responses. If it is lower than a counter expects, the limiter
//! concludes that another program uses the same account. These tests check that this never happens if all
//! calls go through Tollgate.

use proptest::prelude::*;
use tollgate_limiter::*;

use crate::counters::harness::*;

/// After each step, picks a call that is at most `max_age_ns` ns old. Checks that the counter expects no more
/// remaining quota than the vendor had when that call arrived.
///
/// `remaining_at_vendor` models the vendor. It takes the time and amount of each arrival so far, and the
/// current time.
fn check_against_vendor(
    config: LimitConfig,
    steps: &[Step],
    delays: &[u64],
    call_indexes: &[prop::sample::Index],
    max_age_ns: u64,
    remaining_at_vendor: impl Fn(&[(u64, u64)], u64) -> i64,
) -> Result<(), TestCaseError> {
    let tolerance = config.tolerance.as_nanos();
    let mut history = CounterHistory::new(config);
    for (step, call_index) in steps.iter().zip(call_indexes.iter().cycle()) {
        let first_new_call = history.calls.len();
        history.apply_step(step);
        for call in &history.calls[first_new_call..] {
            history.counter.expect_report(&call.debit);
        }

        // Let each call reach the vendor after a random delay, which is at most the dispatch tolerance.
        let mut arrivals = Vec::new();
        for (call, delay) in history.calls.iter().zip(delays.iter().cycle()) {
            arrivals.push((call.granted_at.cluster.0 + delay % (tolerance + 1), call.amount));
        }
        if arrivals.is_empty() {
            continue;
        }

        let picked = call_index.index(arrivals.len());
        let granted_at = history.calls[picked].granted_at;
        let arrived_at = arrivals[picked].0;
        let now = history.now;
        let params = history.config.params();
        // Skip the picked call if it has not reached the vendor yet, or is too old.
        if arrived_at > now.cluster.0 || now.cluster.since(granted_at.cluster).0 > max_age_ns {
            continue;
        }

        // Compare the remaining quota that the counter expects for this call with the quota that the vendor
        // would report.
        let arrivals_so_far: Vec<_> = arrivals.into_iter().filter(|(at, _)| *at <= arrived_at).collect();
        let Some(available) = history.counter.available_to(params, granted_at, now) else { continue };
        let remaining = remaining_at_vendor(&arrivals_so_far, arrived_at);
        prop_assert!(
            available <= remaining,
            "the counter expects {available}, but the vendor has {remaining} left"
        );
    }
    Ok(())
}

fn call_indexes() -> impl Strategy<Value = Vec<prop::sample::Index>> {
    prop::collection::vec(any::<prop::sample::Index>(), 1..20)
}

proptest! {
    #[test]
    fn a_sliding_window_never_overestimates_the_quota_remaining_at_the_vendor(
        config in sliding_windows(),
        steps in steps(acquires()),
        delays in prop::collection::vec(any::<u64>(), 1..20),
        call_indexes in call_indexes(),
    ) {
        let LimitKind::SlidingWindow(window) = config.kind.clone() else { unreachable!() };
        let max_age_ns = window.period.0 / 4;
        check_against_vendor(config, &steps, &delays, &call_indexes, max_age_ns, |arrivals, at| {
            let in_window = arrivals.iter().filter(|(arrived_at, _)| arrived_at + window.period.0 > at);
            window.amount.cast_signed() - in_window.map(|(_, amount)| amount.cast_signed()).sum::<i64>()
        })?;
    }

    #[test]
    fn a_token_bucket_never_overestimates_the_quota_remaining_at_the_vendor(
        config in token_buckets(),
        steps in steps(acquires()),
        call_indexes in call_indexes(),
    ) {
        let LimitKind::TokenBucket(bucket) = config.kind.clone() else { unreachable!() };
        // Count in fractions of a token, to avoid rounding.
        let parts_per_token = bucket.refill_period.0;
        let full = bucket.capacity * bucket.refill_period.0;
        let no_delays = [0];
        let any_age = u64::MAX;
        check_against_vendor(config, &steps, &no_delays, &call_indexes, any_age, |arrivals, _| {
            let mut remaining = full;
            let mut last_arrival = 0;
            for (at, amount) in arrivals {
                remaining = full.min(remaining + (at - last_arrival) * bucket.refill_amount) - amount * parts_per_token;
                last_arrival = *at;
            }
            (remaining / parts_per_token).cast_signed()
        })?;
    }
}
