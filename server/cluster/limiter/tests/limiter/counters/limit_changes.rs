//! Tests `RateCounter::carry`, which converts a counter when its limit is edited. The edit must never refill
//! the limit.
//!
//! Most tests run random calls under the old limit, and then switch to the new limit.
//! An *epoch window* is aligned to the clock, and a *first-request window* opens with its first call.

use std::ops::RangeInclusive;

use proptest::prelude::*;
use tollgate_limiter::counter::most;
use tollgate_limiter::*;

use crate::counters::harness::*;

fn actions() -> impl Strategy<Value = Action> {
    prop_oneof![5 => acquires(), 1 => forced_debits(), 1 => refunds(), 1 => cost_decreases()]
}

/// Generates the old and the new parameters of a limit that keeps its kind.
fn limit_changes() -> impl Strategy<Value = (LimitConfig, LimitConfig)> {
    prop_oneof![
        (token_buckets(), token_buckets()),
        (leaky_buckets(), leaky_buckets()),
        (fixed_windows(), fixed_windows()),
        (sliding_windows(), sliding_windows()),
    ]
}

/// Generates two windows with the same period. Their skew, tolerance and amount may differ.
fn epoch_windows_of_one_period() -> impl Strategy<Value = (LimitConfig, LimitConfig)> {
    (4..60u64).prop_flat_map(|period| (epoch_windows_with_period(period), epoch_windows_with_period(period)))
}

fn fixed_windows() -> impl Strategy<Value = LimitConfig> {
    prop_oneof![epoch_windows(), first_request_windows()]
}

/// Generates a change that keeps the period, and does not lower the tolerance.
fn changes_that_keep_window_boundaries() -> impl Strategy<Value = (LimitConfig, LimitConfig)> {
    (first_request_windows(), first_request_windows()).prop_map(|(old, mut new)| {
        if let (LimitKind::FixedWindow(old), LimitKind::FixedWindow(new)) = (&old.kind, &mut new.kind) {
            new.period = old.period;
        }
        new.tolerance = new.tolerance.max(old.tolerance);
        (old, new)
    })
}

/// Whether the boundaries of the vendor's first-request window are still known after the change.
fn keeps_window_boundaries(old: &LimitConfig, new: &LimitConfig) -> bool {
    let period = |config: &LimitConfig| match &config.kind {
        LimitKind::FixedWindow(window) if window.anchor == Anchor::FirstRequest => Some(window.period),
        _ => None,
    };
    period(old).is_some() && period(old) == period(new) && old.tolerance <= new.tolerance
}

/// Returns a copy of the history whose counter is converted to the limit `to`.
fn with_new_limit(history: &CounterHistory, to: &LimitConfig) -> CounterHistory {
    let counter = history.counter.carry_over(history.config.params(), to.params(), history.now);
    CounterHistory { counter, config: to.clone(), ..history.clone() }
}

/// How long a call counts in a sliding or first-request window. A change that shortens this time may rightly
/// free capacity.
fn call_retention(config: &LimitConfig) -> Nanos {
    match &config.kind {
        LimitKind::SlidingWindow(window) => window.period + config.tolerance,
        LimitKind::FixedWindow(window) if window.anchor == Anchor::FirstRequest => {
            window.period + config.tolerance
        }
        _ => Nanos::ZERO,
    }
}

/// The allowed clock skew. A change that lowers it may rightly end a window.
fn skew(config: &LimitConfig) -> Nanos {
    match &config.kind {
        LimitKind::FixedWindow(window) => window.max_clock_skew,
        _ => Nanos::ZERO,
    }
}

proptest! {
    #[test]
    fn changing_a_limit_never_refills_it((old, new) in limit_changes(), steps in steps(actions())) {
        let history = CounterHistory::run(old.clone(), &steps);
        let after = with_new_limit(&history, &new);
        let capacity_growth = most(&new.kind).unwrap().saturating_sub(most(&old.kind).unwrap());
        if matches!(old.kind, LimitKind::TokenBucket(_)) {
            prop_assert!(after.available() <= history.available());
        } else if !matches!(old.kind, LimitKind::LeakyBucket(_))
            && call_retention(&new) >= call_retention(&old)
            && skew(&new) >= skew(&old)
        {
            let available_plus_growth = history.available().max(0) + i64::try_from(capacity_growth).unwrap();
            let used = |history: &CounterHistory| history.counter.used(history.config.params(), history.now);
            prop_assert!(used(&after) >= used(&history));
            // If the old window had stopped granting near its end, its unused amount may become available
            // again.
            let unused = capacity(&new) - i64::try_from(used(&history)).unwrap();
            prop_assert!(after.available() <= available_plus_growth.max(unused));
        }
        prop_assert!(after.available() <= capacity(&new));
    }

    #[test]
    fn reapplying_the_same_limit_does_not_change_the_available_capacity(config in any_rate_limit(), steps in steps(actions()), amount in 1..12u64) {
        let history = CounterHistory::run(config.clone(), &steps);
        let after = with_new_limit(&history, &config);
        prop_assert_eq!(after.available(), history.available());
        prop_assert_eq!(after.earliest(amount, after.now), history.earliest(amount, history.now));
    }

    #[test]
    fn changing_a_limit_and_changing_it_back_gains_no_capacity((old, new) in limit_changes(), steps in steps(actions())) {
        let history = CounterHistory::run(old.clone(), &steps);
        let changed_back = with_new_limit(&with_new_limit(&history, &new), &old);
        // A window that has stopped granting near its end refuses even an amount of 0.
        let is_granting = history.earliest(0, history.now) == Some(history.now);
        if matches!(old.kind, LimitKind::TokenBucket(_)) {
            prop_assert!(changed_back.available() <= history.available());
        } else if is_granting && call_retention(&new) >= call_retention(&old) {
            prop_assert!(changed_back.available() <= history.available());
        }
    }

    #[test]
    fn refunds_after_a_change_never_raise_capacity_above_the_new_limit(
        (old, new) in limit_changes(),
        steps in steps(actions()),
        later_steps in steps(prop_oneof![2 => acquires(), 3 => refunds(), 1 => cost_decreases()]),
    ) {
        let mut history = with_new_limit(&CounterHistory::run(old, &steps), &new);
        for step in &later_steps {
            history.apply_step(step);
            prop_assert!(history.available() <= capacity(&new));
        }
    }

    #[test]
    fn grants_after_a_change_stay_within_the_new_sliding_window(
        (old, new) in (sliding_windows(), sliding_windows()),
        steps_before in steps(actions()),
        steps_after in steps(prop_oneof![4 => acquires(), 2 => refunds(), 1 => cost_decreases()]),
    ) {
        let LimitKind::SlidingWindow(window) = new.kind.clone() else { unreachable!() };
        let mut history = with_new_limit(&CounterHistory::run(old, &steps_before), &new);
        let calls_before_change = history.calls.len();
        for step in &steps_after {
            history.apply_step(step);
        }

        // Check the period that starts at each call.
        let calls: Vec<_> = history.calls[calls_before_change..].iter().filter(|call| call.sent).collect();
        for (i, first) in calls.iter().enumerate() {
            let in_window =
                calls[i..].iter().take_while(|call| call.granted_at.cluster <= first.granted_at.cluster + window.period);
            prop_assert!(in_window.map(|call| call.amount).sum::<u64>() <= window.amount);
        }
    }

    #[test]
    fn a_window_opened_by_its_first_request_enforces_the_new_limit_after_an_update(
        (old, new) in (fixed_windows(), first_request_windows()),
        steps_before in steps(actions()),
        steps_after in steps(prop_oneof![6 => acquires(), 1 => refunds(), 1 => cost_decreases()]),
    ) {
        let LimitKind::FixedWindow(window) = new.kind.clone() else { unreachable!() };
        // Skip changes that keep the window's boundaries, where earlier calls also open windows. The next
        // test covers them.
        prop_assume!(!keeps_window_boundaries(&old, &new));
        let mut history = with_new_limit(&CounterHistory::run(old, &steps_before), &new);
        let calls_before_change = history.calls.len();
        for step in &steps_after {
            history.apply_step(step);
        }

        // Replay the calls against the vendor's windows, each of which opens with its first call.
        let mut closes_at = ClusterTime::default();
        let mut sum = 0;
        for call in history.calls[calls_before_change..].iter().filter(|call| call.sent) {
            if call.granted_at.cluster >= closes_at {
                closes_at = call.granted_at.cluster + window.period;
                sum = 0;
            }
            sum += call.amount;
            prop_assert!(sum <= window.amount, "{sum} in the window that closes at {closes_at:?}");
        }
    }

    #[test]
    fn a_window_updated_while_open_never_exceeds_the_larger_of_its_old_and_new_limits(
        (old, new) in changes_that_keep_window_boundaries(),
        steps_before in steps(prop_oneof![6 => acquires(), 1 => refunds(), 1 => cost_decreases()]),
        // No refunds: the refund of an earlier call could come after its window has closed under the old
        // tolerance.
        steps_after in steps(prop_oneof![6 => acquires(), 1 => cost_decreases()]),
    ) {
        prop_assert!(keeps_window_boundaries(&old, &new));
        let old_amount = most(&old.kind).unwrap();
        let new_amount = most(&new.kind).unwrap();
        let LimitKind::FixedWindow(window) = new.kind.clone() else { unreachable!() };
        let mut history = with_new_limit(&CounterHistory::run(old, &steps_before), &new);
        let calls_before_change = history.calls.len();
        for step in &steps_after {
            history.apply_step(step);
        }

        // Replay the calls against the vendor's windows, each of which opens with its first call.
        let mut closes_at = ClusterTime::default();
        let mut sum = 0;
        let mut allowed = 0;
        for (index, call) in history.calls.iter().enumerate().filter(|(_, call)| call.sent) {
            if call.granted_at.cluster >= closes_at {
                let was_opened_before = index < calls_before_change;
                closes_at = call.granted_at.cluster + window.period;
                sum = 0;
                allowed = if was_opened_before { old_amount.max(new_amount) } else { new_amount };
            }
            sum += call.amount;
            prop_assert!(sum <= allowed, "{sum} in the window that closes at {closes_at:?}");
        }
    }

    /// If an epoch window keeps its period, a grant after the change never takes a window above the new
    /// limit, counting the calls from before the change too.
    #[test]
    fn updating_a_clock_aligned_window_preserves_its_usage_if_the_period_is_unchanged(
        (old, new) in epoch_windows_of_one_period(),
        steps_before in steps(actions()),
        steps_after in steps(prop_oneof![6 => acquires(), 1 => refunds(), 1 => cost_decreases(), 1 => cost_increases()]),
    ) {
        let mut history = with_new_limit(&CounterHistory::run(old.clone(), &steps_before), &new);
        let calls_before_change = history.calls.len();
        for step in &steps_after {
            let next_call = history.calls.len();
            history.apply_step(step);
            let Some(granted) = history.calls.get(next_call) else { continue };
            for window in possible_arrival_windows(&new, granted.granted_at.wall) {
                let in_window = history.calls.iter().enumerate().filter(|(number, call)| {
                    let config = if *number < calls_before_change { &old } else { &new };
                    possible_arrival_windows(config, call.granted_at.wall).contains(&window)
                });
                let sum = in_window.map(|(_, call)| call.amount).sum::<u64>();
                prop_assert!(sum <= most(&new.kind).unwrap(), "{sum} in window {window}");
            }
        }
    }
}

/// The numbers of the vendor's windows in which a call may arrive, given the time of its grant.
fn possible_arrival_windows(config: &LimitConfig, granted: WallTime) -> RangeInclusive<i64> {
    let LimitKind::FixedWindow(window) = &config.kind else { unreachable!("expected a fixed window") };
    let number = |wall: i64| wall.div_euclid(window.period.0.cast_signed());
    let first = number(granted.0.saturating_sub_unsigned(window.max_clock_skew.0));
    first..=number(granted.0.saturating_add_unsigned((window.max_clock_skew + config.tolerance).0))
}

/// The largest amount that the limit can grant at once, in the type that `available` returns.
fn capacity(config: &LimitConfig) -> i64 {
    i64::try_from(most(&config.kind).unwrap()).unwrap()
}

#[test]
fn updating_a_token_bucket_preserves_its_balance_even_if_it_is_negative() {
    let bucket = |capacity, refill_amount, period| LimitConfig {
        kind: LimitKind::TokenBucket(TokenBucket::new(capacity, refill_amount, period)),
        tolerance: Nanos::ZERO,
    };
    let mut history = CounterHistory::new(bucket(10, 1, Nanos(7)));

    // The 6 remaining tokens carry over, up to the new capacity.
    history.debit(4);
    assert_eq!(with_new_limit(&history, &bucket(20, 3, Nanos(11))).available(), 6);
    assert_eq!(with_new_limit(&history, &bucket(5, 1, Nanos(1))).available(), 5);

    // Overdraw the bucket by 3 tokens. The debt carries over in full.
    history.debit(9);
    assert_eq!(with_new_limit(&history, &bucket(20, 3, Nanos(11))).available(), -3);
    assert_eq!(with_new_limit(&history, &bucket(5, 1, Nanos(1_000_000))).available(), -3);
}

#[test]
fn a_fixed_windows_usage_is_preserved_when_its_period_or_start_changes() {
    let window =
        |period| LimitConfig { kind: fixed_window(10, period, Anchor::Epoch, NO_SKEW), tolerance: Nanos(0) };
    let mut history = CounterHistory::new(window(Nanos(100)));
    history.debit(7);
    assert_eq!(with_new_limit(&history, &window(Nanos(10_000))).available(), 10 - 7);

    // The 7 used units also carry over to a first-request window of 12, and back.
    let first_request =
        LimitConfig { kind: fixed_window(12, Nanos(50), Anchor::FirstRequest, NO_SKEW), tolerance: Nanos(0) };
    let after = with_new_limit(&history, &first_request);
    assert_eq!(after.available(), 12 - 7);
    assert_eq!(after.earliest(6, after.now), Some(after.now.after(Nanos(50))));
    assert_eq!(with_new_limit(&after, &window(Nanos(100))).available(), 10 - 7);
}

/// The vendor's window may open with the first call after the change, and would then overlap our next window.
#[test]
fn after_an_update_a_window_anchored_to_its_first_request_closes_one_period_after_the_last_call() {
    let window =
        |period, anchor| LimitConfig { kind: fixed_window(10, period, anchor, NO_SKEW), tolerance: Nanos(0) };
    let new = window(Nanos(50), Anchor::FirstRequest);
    for old in [
        window(Nanos(200), Anchor::Epoch),
        window(Nanos(200), Anchor::FirstRequest),
        window(Nanos(40), Anchor::FirstRequest),
    ] {
        let mut history = CounterHistory::new(old);
        history.debit(1);
        let mut history = with_new_limit(&history, &new);
        history.advance(Nanos(39));
        history.debit(9);
        assert_eq!(history.earliest(1, history.now), Some(history.now.after(Nanos(50))));
    }
}

/// A debit that was refilled before the capacity grew must not be refunded into the added capacity.
#[test]
fn refunding_an_already_refilled_debit_adds_no_tokens_after_the_bucket_is_enlarged() {
    let bucket = |capacity| LimitConfig {
        kind: LimitKind::TokenBucket(TokenBucket::new(capacity, 1, Nanos(1))),
        tolerance: Nanos::ZERO,
    };
    let mut history = CounterHistory::new(bucket(10));
    history.debit(5);
    history.advance(Nanos(5));
    let mut larger = with_new_limit(&history, &bucket(20));
    let config = bucket(20);
    larger.counter.refund(config.params(), &mut history.calls[0].debit, larger.now);
    assert_eq!(larger.available(), 10);
}

/// A sliding window that allows 9 units, and divides its period into `resolution` sub-buckets.
fn sliding_window_of_9(period: Nanos, resolution: u32) -> LimitConfig {
    let kind = LimitKind::SlidingWindow(SlidingWindow::new(9, period, resolution));
    LimitConfig { kind, tolerance: Nanos::ZERO }
}

/// The sub-buckets widen from 1 ns to 2 ns, so a new call at 2,000 ns gets the sub-bucket index of an old
/// call at 1,000 ns.
#[test]
fn refunding_an_expired_call_frees_nothing_after_the_sliding_window_resolution_changes() {
    let narrow = sliding_window_of_9(Nanos(400), 400);
    let wide = sliding_window_of_9(Nanos(400), 200);
    let mut history = CounterHistory::new(narrow);
    history.debit(4);
    let mut history = with_new_limit(&history, &wide);
    history.advance(Nanos(1_000));
    history.debit(6);
    history.counter.refund(wide.params(), &mut history.calls[0].debit, history.now);
    assert_eq!(history.available(), 9 - 6);
}

#[test]
fn grants_expire_sooner_after_a_sliding_window_gets_a_finer_resolution() {
    let wide = sliding_window_of_9(Nanos(100), 1);
    let narrow = sliding_window_of_9(Nanos(100), 10);
    let mut history = CounterHistory::new(wide.clone());
    history.debit(4);
    // A call counts for the period plus one sub-bucket: 100 + 100 ns before the change, and 100 + 10 ns after
    // it.
    assert_eq!(history.counter.fresh_in(wide.params(), history.now), Nanos(200));
    let after = with_new_limit(&history, &narrow);
    assert_eq!(after.counter.fresh_in(narrow.params(), after.now), Nanos(110));
}
