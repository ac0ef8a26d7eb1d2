//! Checks that the vendor never sees more than a limit allows, for any delay within the tolerance and any
//! allowed clock skew.
//!
//! Each property test runs random requests against a counter, and replays the granted calls
//! against a model of the vendor's limit.

use std::collections::BTreeMap;

use jiff::{Timestamp, tz::TimeZone};
use proptest::prelude::*;
use tollgate_limiter::*;

use crate::counters::harness::*;

fn actions() -> impl Strategy<Value = Action> {
    prop_oneof![6 => acquires(), 1 => refunds(), 1 => cost_decreases()]
}

fn sent_calls(history: &CounterHistory) -> impl Iterator<Item = &Call> {
    history.calls.iter().filter(|call| call.sent)
}

/// The arrival time (in ns of cluster time) and the amount of each call, sorted by time.
///
/// Each call is delayed by a part of the tolerance, but arrives no later than it is known to have arrived. A
/// delayed call that `may_be_late` arrives at that last moment, even beyond the tolerance.
fn arrivals(history: &CounterHistory, delays: &[u64]) -> Vec<(u64, u64)> {
    let mut arrivals = Vec::new();
    for (call, &delay) in sent_calls(history).zip(delays.iter().cycle()) {
        let latest = call.arrived_by.unwrap_or(ClusterTime(u64::MAX));
        let within_tolerance =
            call.granted_at.cluster + Nanos(delay_within(delay, history.config.tolerance.as_nanos()));
        let is_late = call.may_be_late && delay > 0;
        let arrival = if is_late { latest } else { within_tolerance.min(latest) };
        arrivals.push((arrival.0, call.amount));
    }
    arrivals.sort_unstable();
    arrivals
}

/// Stands for a delay of the whole tolerance.
const LONGEST_DELAY: u64 = u64::MAX;

/// Reduces a drawn value to a delay of at most `tolerance`.
fn delay_within(random_value: u64, tolerance: u64) -> u64 {
    if random_value == LONGEST_DELAY { tolerance } else { random_value % (tolerance + 1) }
}

fn delays() -> impl Strategy<Value = Vec<u64>> {
    // Prefer no delay and the longest delay to random values, because they are usually the worst cases.
    prop::collection::vec(prop_oneof![2 => Just(0), 2 => Just(LONGEST_DELAY), 1 => any::<u64>()], 1..20)
}

/// Checks that the arrivals exceed none of the vendor's windows. The first call after a window has closed
/// opens the next window.
fn check_first_request_windows(window: &FixedWindow, arrivals: &[(u64, u64)]) -> Result<(), TestCaseError> {
    let mut closes_at = 0;
    let mut sum = 0;
    for &(arrival, amount) in arrivals {
        if arrival >= closes_at {
            closes_at = arrival + window.period.0;
            sum = 0;
        }
        sum += amount;
        prop_assert!(sum <= window.amount, "{sum} in the window that closes at {closes_at}");
    }
    Ok(())
}

proptest! {
    #[test]
    fn a_token_bucket_never_grants_more_than_its_capacity_plus_its_refill_in_any_interval(
        config in token_buckets(),
        steps in steps(actions()),
    ) {
        let LimitKind::TokenBucket(bucket) = config.kind.clone() else { unreachable!() };
        let history = CounterHistory::run(config, &steps);
        let calls: Vec<_> = sent_calls(&history).collect();
        for (i, first) in calls.iter().enumerate() {
            let mut granted = 0;
            for last in &calls[i..] {
                granted += u128::from(last.amount);
                let interval = u128::from(last.granted_at.cluster.0 - first.granted_at.cluster.0);
                let period = u128::from(bucket.refill_period.0);
                // Both sides are multiplied by `period` to avoid fractions.
                let allowed = u128::from(bucket.capacity) * period + interval * u128::from(bucket.refill_amount);
                prop_assert!(granted * period <= allowed, "{granted} in {interval} ns");
            }
        }
    }

    /// The vendor's bucket is as large as Tollgate's, and each call reaches it up to the tolerance after its
    /// grant.
    #[test]
    fn calls_delayed_within_the_tolerance_never_overdraw_the_vendors_token_bucket(
        config in token_buckets(),
        random_tolerance in 1..100u64,
        steps in steps(actions()),
        delays in delays(),
    ) {
        let LimitKind::TokenBucket(bucket) = config.kind.clone() else { unreachable!() };
        let period = u128::from(bucket.refill_period.0);
        // The bucket keeps back at most half of its capacity, which bounds the tolerance that it can cover.
        let longest_tolerance = u128::from(bucket.capacity - 1) * period / 2 / u128::from(bucket.refill_amount);
        let tolerance = Nanos(random_tolerance.min(u64::try_from(longest_tolerance).unwrap()));
        let mut history = CounterHistory::new(LimitConfig { tolerance, ..config });
        history.counter.expect_late_calls(true);
        for step in &steps {
            history.apply_step(step);
        }

        // Replay the arrivals against the vendor's bucket. Tokens are multiplied by `period` to avoid
        // fractions.
        let mut level = u128::from(bucket.capacity) * period;
        let mut last_arrival = 0;
        for (arrival, amount) in arrivals(&history, &delays) {
            let refilled = u128::from(arrival - last_arrival) * u128::from(bucket.refill_amount);
            level = (level + refilled).min(u128::from(bucket.capacity) * period);
            last_arrival = arrival;
            let taken = u128::from(amount) * period;
            prop_assert!(taken <= level, "a call of {amount} at {arrival} found only {} tokens", level / period);
            level -= taken;
        }
    }

    #[test]
    fn a_leaky_bucket_spaces_grants_in_proportion_to_their_amounts(config in leaky_buckets(), steps in steps(actions())) {
        let LimitKind::LeakyBucket(bucket) = config.kind.clone() else { unreachable!() };
        let history = CounterHistory::run(config, &steps);
        let calls: Vec<_> = sent_calls(&history).collect();
        for pair in calls.windows(2) {
            let gap_ns = pair[1].granted_at.cluster.0 - pair[0].granted_at.cluster.0;
            prop_assert!(gap_ns * bucket.amount >= pair[0].amount * bucket.period.0, "{gap_ns} ns apart");
        }
    }

    #[test]
    fn a_clock_aligned_window_is_never_exceeded_despite_clock_skew(
        config in epoch_windows(),
        steps in steps(actions()),
        delays in delays(),
        clock_offset in -15..=15i64,
    ) {
        let LimitKind::FixedWindow(window) = config.kind.clone() else { unreachable!() };
        let skew = i64::try_from(window.max_clock_skew.0).unwrap();
        let tolerance = config.tolerance.as_nanos();
        let history = CounterHistory::run(config, &steps);

        // Add up the calls in each window, as the vendor's clock sees them.
        let mut amount_by_window = BTreeMap::<i64, u64>::new();
        for (i, call) in sent_calls(&history).enumerate() {
            let delay = delay_within(delays[i % delays.len()], tolerance);
            let vendor_time = call.granted_at.wall.0 + i64::try_from(delay).unwrap() + clock_offset.clamp(-skew, skew);
            let window_number = vendor_time.div_euclid(i64::try_from(window.period.0).unwrap());
            *amount_by_window.entry(window_number).or_default() += call.amount;
        }
        prop_assert!(amount_by_window.values().all(|sum| *sum <= window.amount), "amounts by window: {amount_by_window:?}");
    }

    /// Includes the days on which clocks change, and a vendor whose clock is off by hours.
    #[test]
    fn a_daily_quota_is_never_exceeded_despite_clock_skew_and_clock_changes(
        config in midnight_windows(),
        begins_at in (1_740_000_000..1_775_000_000i64).prop_map(|second| second * 1_000_000_000),
        steps in steps(actions()),
        time_scale in HOUR_NS / 12..2 * HOUR_NS,
        delays in delays(),
        clock_offset in -6..=6i64,
    ) {
        let LimitKind::FixedWindow(window) = config.kind.clone() else { unreachable!() };
        let Anchor::Midnight(zone) = &window.anchor else { unreachable!() };
        let zone = TimeZone::get(zone.as_str()).unwrap();
        let skew = window.max_clock_skew.0.cast_signed();
        let tolerance = config.tolerance.as_nanos();
        let mut history = CounterHistory::new(config);
        history.now.wall = WallTime(begins_at);
        // The generated steps are nanoseconds apart. Stretch them so that they span days.
        for step in steps {
            history.apply_step(&Step { elapsed: step.elapsed * time_scale, wall_ahead: step.wall_ahead * time_scale, ..step });
        }

        // Add up the calls in each window, as the vendor's clock sees them.
        let mut amount_by_window = BTreeMap::<_, u64>::new();
        for (i, call) in sent_calls(&history).enumerate() {
            let delay = delay_within(delays[i % delays.len()], tolerance).cast_signed();
            let clock_offset = (clock_offset * HOUR_NS.cast_signed()).clamp(-skew, skew);
            let vendor_time = Timestamp::from_nanosecond(i128::from(call.granted_at.wall.0 + delay + clock_offset)).unwrap();
            *amount_by_window.entry(zone.to_datetime(vendor_time).date()).or_default() += call.amount;
        }
        prop_assert!(amount_by_window.values().all(|sum| *sum <= window.amount), "amounts by window: {amount_by_window:?}");
    }

    /// Some calls never arrive and are never reported, as when a worker crashes. Some of the other calls are
    /// reported as served.
    #[test]
    fn the_vendors_window_is_never_exceeded_even_if_some_granted_calls_never_arrive(
        config in first_request_windows(),
        steps in steps(acquires()),
        delays in delays(),
        // For each call: whether it reaches the vendor, and whether its success is reported.
        deliveries in prop::collection::vec((any::<bool>(), any::<bool>()), 1..20),
        // A report says that its call had arrived this many nanoseconds earlier.
        arrived_ago_ns in prop_oneof![Just(0), 0..200u64],
    ) {
        let LimitKind::FixedWindow(window) = config.kind.clone() else { unreachable!() };
        let mut history = CounterHistory::new(config);
        for step in &steps {
            let first_new_call = history.calls.len();
            history.apply_step(step);
            for (call, (arrives, _)) in history.calls.iter_mut().zip(deliveries.iter().cycle()).skip(first_new_call) {
                history.counter.expect_report(&call.debit);
                call.sent = *arrives;
            }
            // Tell the counter about each call that arrives and is reported.
            let served = history.calls.iter_mut().zip(deliveries.iter().cycle());
            let now = history.now;
            for (call, _) in served.filter(|(call, (_, is_reported))| call.sent && *is_reported) {
                let arrived_by = *call.arrived_by.get_or_insert(call.granted_at.cluster.max(now.cluster - Nanos(arrived_ago_ns)));
                history.counter.note_arrival(history.config.params(), &call.debit, Some(arrived_by), now);
            }
        }
        check_first_request_windows(&window, &arrivals(&history, &delays))?;
    }

    #[test]
    fn calls_never_exceed_the_limit_of_a_window_opened_by_its_first_request(
        config in first_request_windows(),
        steps in steps(actions()),
        delays in delays(),
    ) {
        let LimitKind::FixedWindow(window) = config.kind.clone() else { unreachable!() };
        let history = CounterHistory::run(config, &steps);
        check_first_request_windows(&window, &arrivals(&history, &delays))?;
    }

    #[test]
    fn a_sliding_window_is_never_exceeded_in_any_interval(
        config in sliding_windows(),
        steps in steps(prop_oneof![4 => actions(), 1 => completions()]),
        delays in delays(),
    ) {
        let LimitKind::SlidingWindow(window) = config.kind.clone() else { unreachable!() };
        let history = CounterHistory::run(config, &steps);
        let arrivals = arrivals(&history, &delays);
        for (i, (from, _)) in arrivals.iter().enumerate() {
            let in_window = arrivals[i..].iter().take_while(|(at, _)| *at <= from + window.period.0);
            let sum: u64 = in_window.map(|(_, amount)| amount).sum();
            prop_assert!(sum <= window.amount, "{sum} within {:?} from {from}", window.period);
        }
    }
}

/// A call that arrives the moment the vendor's window closes would open the next.
#[test]
fn a_window_opened_by_its_first_request_delays_calls_that_could_arrive_after_it_closes() {
    let kind = fixed_window(5, Nanos(100), Anchor::FirstRequest, NO_SKEW);
    let mut history = CounterHistory::new(LimitConfig { kind, tolerance: Nanos(10) });
    let opened = history.now;
    history.debit(1);

    // The vendor's window closes between 100 and 110 ns. A call granted at 90 ns could arrive at 100 ns, so
    // it waits until 110 ns.
    let last = opened.after(Nanos(89));
    assert_eq!(history.earliest(1, last), Some(last));
    assert_eq!(history.earliest(1, opened.after(Nanos(90))), Some(opened.after(Nanos(110))));
}
