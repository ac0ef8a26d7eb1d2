//! Tests limits with the most extreme amounts and periods for overflows and inexact waits.

use tollgate_limiter::counter::{CounterParams, RateCounter, most};
use tollgate_limiter::*;

use crate::counters::harness::{NO_SKEW, fixed_window};

const DAYS_400: Nanos = Nanos::from_secs(400 * 86_400);
const ONE_MILLISECOND: Nanos = Nanos::from_millis(1);

fn extreme_kinds() -> Vec<LimitKind> {
    let mut kinds = Vec::new();
    for period in [ONE_MILLISECOND, DAYS_400] {
        for amount in [1, MAX_AMOUNT] {
            for refill_amount in [1, MAX_AMOUNT] {
                kinds.push(LimitKind::TokenBucket(TokenBucket::new(amount, refill_amount, period)));
            }
            kinds.push(LimitKind::LeakyBucket(LeakyBucket::new(amount, period)));
            let skew = period.0 / 4;
            kinds.push(fixed_window(amount, period, Anchor::Epoch, skew));
            kinds.push(fixed_window(amount, period, Anchor::FirstRequest, NO_SKEW));
            for resolution in [1, 7, 1_000] {
                kinds.push(LimitKind::SlidingWindow(SlidingWindow::new(amount, period, resolution)));
            }
        }
    }
    let zone = TimeZoneName::new("Pacific/Auckland").unwrap();
    kinds.push(fixed_window(MAX_AMOUNT, Nanos(86_400 * NANOS_PER_SECOND), Anchor::Midnight(zone), NO_SKEW));
    kinds
}

/// The times of a new cluster, of clusters that are an hour and a century old, and the largest time.
fn extreme_times() -> [Stamp; 4] {
    let at = |cluster, wall| Stamp { cluster: ClusterTime(cluster), wall: WallTime(wall) };
    let century = 100 * 366 * 86_400 * NANOS_PER_SECOND;
    [
        at(0, 0),
        at(3_600 * NANOS_PER_SECOND, 1_700_000_000 * NANOS_PER_SECOND.cast_signed()),
        at(century, century.cast_signed()),
        at(u64::MAX - 1, i64::MAX - 1),
    ]
}

#[test]
fn extreme_limits_and_times_do_not_overflow() {
    for kind in extreme_kinds() {
        for tolerance in [Nanos::ZERO, Nanos(400_000)] {
            for now in extreme_times() {
                exercise_counter(CounterParams { kind: &kind, dispatch_tolerance: tolerance }, now);
            }
        }
    }
}

/// Runs every operation of a counter with the largest amounts.
fn exercise_counter(params: CounterParams, now: Stamp) {
    let capacity = most(params.kind).unwrap();
    let mut counter = RateCounter::fresh(params, now);
    assert_eq!(counter.available(params, now), i64::try_from(capacity).unwrap());
    assert_eq!(counter.earliest(params, capacity, now), Some(now));
    assert_eq!(counter.earliest(params, capacity + 1, now), None);

    // Overdraw the limit many times, and then raise each debit to the largest amount.
    let mut debits: Vec<_> = (0..40).map(|_| counter.debit(params, capacity, now)).collect();
    for debit in &mut debits {
        counter.correct(params, debit, MAX_AMOUNT, now);
    }
    assert!(counter.available(params, now) <= 0);
    assert!(counter.used(params, now) > 0);
    let later = counter.earliest(params, capacity, now).unwrap();
    let is_end_of_time = now.cluster.0 == u64::MAX - 1;
    assert!(later.cluster > now.cluster || later.wall > now.wall || is_end_of_time);

    // Encode the overdrawn counter, convert it to each extreme limit of its kind, and refund everything.
    let bytes = minicbor::to_vec(&counter).unwrap();
    assert_eq!(minicbor::decode::<RateCounter>(&bytes).unwrap(), counter);
    for kind in extreme_kinds() {
        if std::mem::discriminant(&kind) == std::mem::discriminant(params.kind) {
            let new = CounterParams { kind: &kind, ..params };
            let converted = counter.carry_over(params, new, now);
            assert!(converted.available(new, now) <= i64::try_from(most(&kind).unwrap()).unwrap());
        }
    }
    for debit in &mut debits {
        counter.refund(params, debit, now);
    }
    assert!(counter.available(params, now) <= i64::try_from(capacity).unwrap());
}

#[test]
fn refill_times_are_exact_to_the_nanosecond_even_with_a_400_day_period() {
    let kind = LimitKind::TokenBucket(TokenBucket::new(MAX_AMOUNT, 3, DAYS_400));
    let params = CounterParams { kind: &kind, dispatch_tolerance: Nanos::ZERO };
    let now = Stamp { cluster: ClusterTime(5), wall: WallTime(0) };
    let mut counter = RateCounter::fresh(params, now);
    counter.debit(params, MAX_AMOUNT, now);
    assert_eq!(counter.earliest(params, 1, now), Some(now.after(Nanos(DAYS_400.0 / 3))));
    assert_eq!(counter.earliest(params, 2, now), Some(now.after(Nanos((2 * DAYS_400.0).div_ceil(3)))));
}
