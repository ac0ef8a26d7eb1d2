//! Generates random circuit breakers, feedback settings, reports and vendor responses for the property tests.

use proptest::{
    collection::vec,
    option,
    prelude::*,
    sample::{select, subsequence},
};

use super::{label, outcome, permit, resource_name};
use crate::model::*;

pub(crate) fn circuit_breaker() -> impl Strategy<Value = CircuitBreaker> + Clone {
    // Choose when the circuit opens, as pairs of `consecutive_failures` and `failure_percent`. 0 turns a rule
    // off.
    let rule = select(vec![(1, 0), (2, 0), (0, 50), (3, 60)]);
    let scope = select(vec![Scope::Resource, Scope::Key]);
    let duration = || select(vec![100, 170, 1_000]).prop_map(Nanos::from_millis);
    (scope, rule, 1u32..4, duration(), duration(), 0u64..4, 1u32..3, duration()).prop_map(
        |(
            scope,
            (consecutive_failures, failure_percent),
            minimum_calls,
            window,
            open_for,
            extra_open_periods,
            probes,
            timeout,
        )| {
            CircuitBreaker {
                scope,
                consecutive_failures,
                failure_percent,
                minimum_calls,
                window,
                open_for,
                max_open_for: Nanos(open_for.0 * (1 + extra_open_periods)),
                probes,
                probe_timeout: timeout,
            }
        },
    )
}

pub(crate) fn feedback_rules() -> impl Strategy<Value = FeedbackRules> + Clone {
    let ramp = select(vec![0, 300, 5_000]).prop_map(Nanos::from_millis);
    let recovery = select(vec![1_000, 20_000]).prop_map(Nanos::from_millis);
    (ramp, 1u32..=100, recovery, 1u32..=100, 0u32..=100).prop_map(
        |(ramp, ramp_from_percent, pace_recovery, pace_floor_percent, trusted_percent)| FeedbackRules {
            vendor: Label::default(),
            ramp,
            ramp_from_percent,
            pace_recovery,
            pace_floor_percent,
            trusted_percent,
            longest_wait: VendorAnswer::LONGEST_WAIT,
        },
    )
}

pub(crate) fn report() -> impl Strategy<Value = Command> + Clone {
    let key = label(&["", "", "blue", "green"]);
    let caller = (label(&["", "search"]), label(&["", "sync"]), label(&["", "jane"]));
    (resource_name(), key, option::of(permit()), outcome(), vendor_answer(), caller, endpoint(), call_id())
        .prop_map(
            |(resource, key, permit, outcome, answer, (operation, consumer, subject), endpoint, call_id)| {
                Command::from(Report {
                    team: None,
                    resource,
                    key,
                    permit,
                    outcome,
                    answer,
                    operation,
                    consumer,
                    subject,
                    endpoint,
                    call_id,
                })
            },
        )
}

pub(crate) fn endpoint() -> impl Strategy<Value = Label> + Clone {
    label(&["", "GET /a", "GET /b"])
}

pub(crate) fn call_id() -> impl Strategy<Value = Option<CallId>> + Clone {
    option::of((0u64..3).prop_map(CallId))
}

/// Generates a vendor's response, as the limiter sees it after parsing.
pub(crate) fn vendor_answer() -> impl Strategy<Value = VendorAnswer> + Clone {
    let wait = option::weighted(0.2, select(vec![1, 7, 900, 90_000]).prop_map(Nanos::from_millis));
    let reported = (limit_name(), option::of(1u64..14), option::of(0u64..14))
        .prop_map(|(limit, amount, remaining)| ReportedLimit { limit, amount, remaining, resets_in: None });
    let cost = option::weighted(0.3, 0u64..20);
    // A refusal may say which calls it concerns, such as all calls with the same operation.
    let labels = subsequence(vec![CallLabel::Operation, CallLabel::Consumer, CallLabel::Subject], 0..=3);
    let concerns = option::of(labels);
    let spent = (select(vec![2, 60]), option::of(1u64..14))
        .prop_map(|(seconds, amount)| SpentQuota { resets_in: Nanos::from_secs(seconds), amount });
    let amounts_and_spent = (super::amounts(), option::weighted(0.1, spent));
    let exhausted = vec(limit_name(), 0..2);
    let flags = any::<[bool; 3]>();

    (wait, exhausted, vec(reported, 0..3), cost, concerns, flags, amounts_and_spent).prop_map(
        |(
            wait,
            exhausted,
            limits,
            cost,
            concerns,
            [is_per_model, rejects_key, caller_waits],
            (amounts, spent),
        )| {
            VendorAnswer {
                amounts,
                spent,
                wait,
                reason: Label::default(),
                exhausted,
                limits,
                cost,
                concerns,
                status: 0,
                is_per_model,
                rejects_key,
                caller_waits,
                blames_credential: false,
                is_endpoint_only: false,
                guessed_wait: None,
                advertised_limit: None,
            }
        },
    )
}

fn limit_name() -> impl Strategy<Value = LimitName> + Clone {
    // Use names that `limit_name` in `generate.rs` produces, so that some responses refer to existing limits.
    let names = [
        "token_bucket-resource-cost-0",
        "sliding_window-key-cost-0",
        "fixed_window-resource-cost-1",
        "sliding_window-consumer-cost-0",
        "token_bucket-subject-cost-0",
    ];
    select(names.to_vec()).prop_map(|limit_name| LimitName::new(limit_name).unwrap())
}
