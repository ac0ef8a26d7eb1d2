//! Checks that refunds and corrections return all capacity that can be returned, and never return it twice.
//!
//! A debit is the amount that a counter charges for one call. A refund cancels the debit of a call that was
//! never sent. A correction changes the debit to the call's actual cost.

use proptest::prelude::*;
use tollgate_limiter::{counter::RateCounter, *};

use crate::counters::harness::*;

/// Generates limits in which a refunded call leaves no trace. This excludes leaky buckets, which can refund
/// only their newest debit, and windows that open with the first request.
fn exactly_refundable_limits() -> impl Strategy<Value = LimitConfig> {
    prop_oneof![token_buckets(), epoch_windows(), sliding_windows()]
}

/// Replays the history as if each call had been debited with its final amount from the start.
fn replay_with_final_amounts(history: &CounterHistory) -> CounterHistory {
    let mut replayed = CounterHistory::new(history.config.clone());
    for call in &history.calls {
        replayed.now = call.granted_at;
        if call.sent {
            replayed.debit(call.amount);
        }
    }
    replayed.now = history.now;
    replayed
}

proptest! {
    #[test]
    fn available_capacity_after_refunds_is_the_same_as_if_only_actual_costs_had_been_debited(
        config in exactly_refundable_limits(),
        steps in steps(prop_oneof![4 => acquires(), 2 => forced_debits(), 2 => refunds(), 2 => cost_decreases()]),
    ) {
        let history = CounterHistory::run(config, &steps);
        prop_assert_eq!(history.available(), replay_with_final_amounts(&history).available());
    }

    #[test]
    fn a_leaky_bucket_refund_never_frees_more_capacity_than_the_refunded_call_used(
        config in leaky_buckets(),
        steps in steps(prop_oneof![4 => acquires(), 2 => forced_debits(), 2 => refunds(), 2 => cost_decreases()]),
    ) {
        let history = CounterHistory::run(config, &steps);
        let replayed = replay_with_final_amounts(&history);
        let next_grant_at = |history: &CounterHistory| history.earliest(1, history.now).unwrap().cluster;
        prop_assert!(next_grant_at(&history) >= next_grant_at(&replayed));
    }

    #[test]
    fn immediately_correcting_an_estimated_cost_is_equivalent_to_debiting_the_actual_cost(
        config in any_rate_limit(),
        steps in steps(prop_oneof![5 => acquires(), 1 => forced_debits()]),
        estimate in 1..12u64,
        actual in 1..40u64,
    ) {
        let mut corrected = CounterHistory::run(config.clone(), &steps);
        let mut exact = corrected.clone();
        let mut debit = corrected.counter.debit(config.params(), estimate, corrected.now);
        corrected.counter.correct(config.params(), &mut debit, actual, corrected.now);
        exact.debit(actual);
        prop_assert_eq!(debit.amount(), actual);
        prop_assert_eq!(corrected.available(), exact.available());
        prop_assert_eq!(corrected.earliest(1, corrected.now), exact.earliest(1, exact.now));
    }

    /// The limiter may drop an idle counter, and create a new counter for the next call.
    #[test]
    fn refunding_a_debit_of_an_evicted_counter_does_not_change_the_recreated_counter(
        config in any_rate_limit(),
        steps in steps(prop_oneof![4 => acquires(), 2 => forced_debits(), 1 => refunds(), 1 => cost_decreases()]),
        amounts in prop::collection::vec(1..9u64, 1..20),
    ) {
        let mut history = CounterHistory::run(config.clone(), &steps);
        // Wait until the counter is idle, and replace it with a new counter.
        history.now = history.now.after(history.counter.fresh_in(config.params(), history.now));
        history.counter = RateCounter::fresh(config.params(), history.now);
        let mut calls_of_dropped_counter = std::mem::take(&mut history.calls);
        for amount in &amounts {
            history.debit(*amount);
        }

        // Refunding the dropped counter's calls must not change the new counter.
        let used = history.counter.used(config.params(), history.now);
        for call in &mut calls_of_dropped_counter {
            history.counter.correct(config.params(), &mut call.debit, 0, history.now);
            prop_assert_eq!(history.counter.used(config.params(), history.now), used);
        }
    }

    #[test]
    fn immediate_refunds_in_either_order_restore_the_counter(
        config in any_rate_limit(),
        steps in steps(acquires()),
        // Together with the steps, these debits must not exceed the 64 that a bucket can refund exactly.
        mut amounts in prop::collection::vec(1..9u64, 1..6),
        backwards in any::<bool>(),
    ) {
        if matches!(config.kind, LimitKind::LeakyBucket(_)) {
            // A leaky bucket can refund only its newest debit.
            amounts.truncate(1);
        }
        let before = CounterHistory::run(config.clone(), &steps);
        let mut after = before.clone();
        let mut debits: Vec<_> =
            amounts.iter().map(|amount| after.counter.debit(config.params(), *amount, after.now)).collect();
        if backwards {
            debits.reverse();
        }
        for debit in &mut debits {
            after.counter.refund(config.params(), debit, after.now);
            prop_assert_eq!(debit.amount(), 0);
        }

        // Skip windows that open with the first request, because the refunded calls may have changed when the
        // window closes.
        if !matches!(config.kind, LimitKind::FixedWindow(FixedWindow { anchor: Anchor::FirstRequest, .. })) {
            prop_assert_eq!(after.available(), before.available());
        }
        prop_assert!(after.counter.used(config.params(), after.now) == before.counter.used(config.params(), before.now));
    }
}

/// Refunding the first 5 tokens would let a bucket with a capacity of 10 grant 15 at once.
#[test]
fn a_refund_adds_no_tokens_if_the_bucket_has_fully_refilled_since_the_debit() {
    // The bucket refills one token per nanosecond.
    let kind = LimitKind::TokenBucket(TokenBucket::new(10, 1, Nanos(1)));
    let mut history = CounterHistory::new(LimitConfig { kind, tolerance: Nanos::ZERO });
    let config = history.config.clone();
    let mut early = history.counter.debit(config.params(), 5, history.now);
    history.advance(Nanos(5));
    history.debit(10);
    history.counter.refund(config.params(), &mut early, history.now);
    assert_eq!(history.available(), 0);
}

/// The bucket has more debits than it can track exactly, so it merges their records. That must only make
/// refunds smaller.
#[test]
fn a_bucket_with_too_many_debits_to_track_never_refunds_too_much() {
    let kind = LimitKind::TokenBucket(TokenBucket::new(1_000, 1, Nanos(1_000_000)));
    let mut history = CounterHistory::new(LimitConfig { kind, tolerance: Nanos::ZERO });
    for _ in 0..500 {
        history.debit(1);
    }
    let config = history.config.clone();
    for index in 0..500 {
        history.counter.refund(config.params(), &mut history.calls[index].debit, history.now);
    }

    // The bucket had 500 tokens left, and must regain at least the 64 debits that it tracks exactly.
    assert!(
        (500 + 64..=1_000).contains(&history.available()),
        "{} tokens are available",
        history.available()
    );
}

/// If the first call was not sent, the vendor's window opens with the second call, and closes a period later.
#[test]
fn refunding_the_call_that_opened_a_window_moves_the_window_start_to_the_next_call() {
    // Allow 3 units per 100 ns, without clock skew. A call may reach the vendor up to 10 ns after its grant
    // (the tolerance).
    let kind = fixed_window(3, Nanos(100), Anchor::FirstRequest, NO_SKEW);
    let mut history = CounterHistory::new(LimitConfig { kind, tolerance: Nanos(10) });
    let config = history.config.clone();
    let opened = history.now;
    history.debit(1);
    history.now = opened.after(Nanos(50));
    history.debit(2);
    assert_eq!(history.earliest(1, history.now), Some(opened.after(Nanos(110))));

    // Refund the first call. The end of the window moves from 0 + 100 + 10 to 50 + 100 + 10.
    history.counter.refund(config.params(), &mut history.calls[0].debit, history.now);
    assert_eq!(history.available(), 1);
    assert_eq!(history.earliest(2, history.now), Some(opened.after(Nanos(160))));

    // Once both calls are refunded, no window is open.
    history.counter.refund(config.params(), &mut history.calls[1].debit, history.now);
    assert_eq!(history.counter.fresh_in(config.params(), history.now), Nanos::ZERO);
}
