//! Checks that `earliest`, `available` and `fresh_in` are exact, and that counters survive encoding.
//!
//! `earliest` returns the first time at which an amount fits into the limit, and `available` the amount that
//! fits now. `fresh_in` returns the time until a counter behaves like a new counter. `most` is the largest
//! amount that a limit can ever grant at once.

use proptest::prelude::*;
use tollgate_limiter::counter::{RateCounter, most};
use tollgate_limiter::*;

use crate::counters::harness::*;

fn actions() -> impl Strategy<Value = Action> {
    prop_oneof![5 => acquires(), 1 => forced_debits(), 1 => refunds(), 1 => cost_decreases()]
}

proptest! {
    #[test]
    fn a_counter_predicts_to_the_nanosecond_when_an_amount_can_be_granted(
        config in any_rate_limit(),
        steps in steps(actions()),
        amount in 1..12u64,
    ) {
        let history = CounterHistory::run(config, &steps);
        let now = history.now;
        let Some(earliest) = history.earliest(amount, now) else {
            prop_assert!(amount > most(&history.config.kind).unwrap());
            return Ok(());
        };
        let wait = earliest.cluster.since(now.cluster);
        prop_assert_eq!(now.after(wait), earliest);
        prop_assert_eq!(history.earliest(amount, earliest), Some(earliest));
        // Asking in any of the last 500 ns of the wait gives the same time.
        for sooner in 1..=wait.0.min(500) {
            prop_assert_eq!(history.earliest(amount, now.after(Nanos(wait.0 - sooner))), Some(earliest));
        }
    }

    #[test]
    fn a_counter_reports_as_available_exactly_the_largest_amount_it_can_grant(
        config in any_rate_limit(),
        steps in steps(actions()),
    ) {
        let history = CounterHistory::run(config, &steps);
        let fits = |amount| history.earliest(amount, history.now) == Some(history.now);
        let available = u64::try_from(history.available()).unwrap_or(0);
        prop_assert!(available == 0 || fits(available));
        prop_assert!(!fits(available + 1));
    }

    #[test]
    fn a_counter_predicts_to_the_nanosecond_when_it_will_be_fully_reset(
        config in any_rate_limit(),
        steps in steps(actions()),
        later_steps in steps(prop_oneof![4 => acquires(), 1 => forced_debits()]),
    ) {
        let mut used = CounterHistory::run(config.clone(), &steps);

        // The predicted time is exact to the nanosecond.
        let fresh_in = used.counter.fresh_in(config.params(), used.now);
        if fresh_in > Nanos::ZERO {
            let just_before = used.now.after(Nanos(fresh_in.0 - 1));
            prop_assert_eq!(used.counter.fresh_in(config.params(), just_before), Nanos(1));
        }
        used.advance(fresh_in);
        prop_assert_eq!(used.counter.fresh_in(config.params(), used.now), Nanos::ZERO);

        // From then on, the counter behaves like a new counter.
        let mut fresh = used.clone();
        fresh.counter = RateCounter::fresh(config.params(), fresh.now);
        for step in &later_steps {
            prop_assert_eq!(used.available(), fresh.available());
            prop_assert_eq!(used.earliest(1, used.now), fresh.earliest(1, fresh.now));
            used.apply_step(step);
            fresh.apply_step(step);
            prop_assert_eq!(used.now, fresh.now);
        }
    }

    #[test]
    fn a_counter_is_idle_if_and_only_if_it_behaves_like_a_new_counter(config in any_rate_limit(), steps in steps(actions())) {
        let history = CounterHistory::run(config.clone(), &steps);
        let fresh = RateCounter::fresh(config.params(), history.now);
        let acts_like_new_after = |later: u64| {
            let at = history.now.after(Nanos(later));
            let capacity = most(&config.kind).unwrap();
            // An open window whose calls were all refunded has full room, and differs only in when it closes
            // after a call.
            let full_again_after_next_call = |counter: &RateCounter| {
                let mut counter = counter.clone();
                let at = counter.earliest(config.params(), capacity, at)?;
                counter.debit(config.params(), capacity, at);
                counter.earliest(config.params(), capacity, at)
            };
            history.earliest(capacity, at) == fresh.earliest(config.params(), capacity, at)
                && full_again_after_next_call(&history.counter) == full_again_after_next_call(&fresh)
        };
        let is_fresh = history.counter.fresh_in(config.params(), history.now).is_zero();
        // A barely used first-request window differs from a new window only near its end, so try all times up
        // to 400 ns.
        prop_assert_eq!(is_fresh, (0..400).all(acts_like_new_after));
    }

    #[test]
    fn counters_and_debits_survive_encoding(config in any_rate_limit(), steps in steps(actions())) {
        let history = CounterHistory::run(config, &steps);
        let bytes = minicbor::to_vec(&history.counter).unwrap();
        prop_assert_eq!(minicbor::decode::<RateCounter>(&bytes).unwrap(), history.counter);
        for call in history.calls {
            let bytes = minicbor::to_vec(&call.debit).unwrap();
            prop_assert_eq!(minicbor::decode::<counter::Debit>(&bytes).unwrap(), call.debit);
        }
    }
}
