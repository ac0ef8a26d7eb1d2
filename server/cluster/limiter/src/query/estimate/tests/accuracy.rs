//! Compares estimates with the actual duration of the work, which the tests measure by making each call on a
//! real limiter.

use std::collections::BTreeSet;

use proptest::{collection::vec, prelude::*, sample::select};

use super::*;

fn rate_limit() -> impl Strategy<Value = LimitKind> {
    let amounts = select(vec![1u64, 3, 10, 74, 190]);
    let periods = select(vec![100, 1_000, 7_000, 60_000]).prop_map(Nanos::from_millis);
    let first_request_window = |amount, period| {
        LimitKind::FixedWindow(FixedWindow {
            max_clock_skew: Nanos::ZERO,
            ..FixedWindow::new(amount, period, Anchor::FirstRequest)
        })
    };
    (0..6, amounts, periods, 1u64..40).prop_map(move |(kind, amount, period, refill)| match kind {
        0 => token_bucket(amount, refill, period),
        1 => LimitKind::LeakyBucket(LeakyBucket::new(amount, period)),
        2 => fixed_window(amount, period),
        3 => first_request_window(amount, period),
        4 => daily_quota(amount * 50, "Europe/Berlin"),
        _ => sliding_window(amount, period, 10),
    })
}

fn any_resource() -> impl Strategy<Value = Resource> {
    let tolerance = select(vec![0, 1]).prop_map(Nanos::from_millis);
    (vec((rate_limit(), any::<bool>()), 1..4), tolerance).prop_map(|(kinds, dispatch_tolerance)| {
        let mut limits = Vec::new();
        for (index, (kind, by_key)) in kinds.into_iter().enumerate() {
            let scope = if by_key { Scope::Key } else { Scope::Resource };
            limits.push(Limit { scope, ..limit(&format!("l{index}"), kind) });
        }
        let keys = ["blue", "green"].map(|key| Label::new(key).unwrap()).to_vec();
        Resource { keys, dispatch_tolerance, ..resource(RESOURCE_NAME, limits) }
    })
}

/// Acquires a permit and releases it at once as a success. Returns `None` if that worked, or else the denial.
fn try_call(limiter: &mut Limiter, now: Stamp, command: &Command) -> Option<Denial> {
    match apply(limiter, now, command.clone()) {
        CommandOutcome::Denied(denial) => return Some(denial),
        CommandOutcome::Granted(grant) => {
            apply(limiter, now, Command::Release(Release::with_outcome(grant.permit, CallOutcome::Ok)))
        }
        other => panic!("expected a grant or a denial, but got {other:?}"),
    };
    None
}

/// A step whose calls take no time, like the calls of [`try_call`].
fn instant_calls(count: u64) -> WorkStep {
    WorkStep { call_duration: Nanos::ZERO, ..calls(count) }
}

struct ActualRun {
    /// `None` if the work takes longer than `HORIZON`, beyond which nothing is estimated.
    duration: Option<Nanos>,
    /// Whether several limits delayed the calls in turn.
    has_several_bottlenecks: bool,
}

/// Makes the step's calls one by one, each as early as the limiter allows.
fn execute_calls(mut limiter: Limiter, start: Stamp, step: &WorkStep) -> ActualRun {
    let consumer = Label::new("crm").unwrap();
    let command = Command::from(estimate::single_request(step, &consumer, Label::default()));
    let mut now = start;
    let mut bottlenecks = BTreeSet::new();
    let mut is_blocked_again = false;
    for _ in 0..step.calls {
        while let Some(denial) = try_call(&mut limiter, now, &command) {
            now = now.after(denial.retry_after.unwrap());
            // If the denial lasts longer than each exhausted limit, another limit blocks the call afterwards.
            is_blocked_again |=
                denial.exhausted.iter().map(|limit| limit.retry_after).max() < denial.retry_after;
            bottlenecks.extend(denial.exhausted.into_iter().map(|exhausted| exhausted.limit));
        }
    }
    let span = now.cluster.since(start.cluster);
    ActualRun {
        duration: (span <= HORIZON).then_some(span),
        has_several_bottlenecks: is_blocked_again || bottlenecks.len() > 1,
    }
}

/// Returns a limiter on which another consumer has tried `earlier_calls`, and the time `idle_time` after
/// those calls.
fn limiter_after_calls(resource: Resource, earlier_calls: u64, idle_time: Nanos) -> (Limiter, Stamp) {
    let mut stamp = parse_stamp("2026-03-28T21:30:00Z");
    let mut limiter = limiter_with(stamp, [resource]);
    let consumer = Label::new("other").unwrap();
    let command = Command::from(estimate::single_request(&single_call(), &consumer, Label::default()));
    for _ in 0..earlier_calls {
        try_call(&mut limiter, stamp, &command);
        stamp = stamp.after(Nanos::from_millis(7));
    }
    (limiter, stamp.after(idle_time))
}

fn unused_limiter(resource: Resource) -> (Limiter, Stamp) {
    limiter_after_calls(resource, 0, Nanos::ZERO)
}

/// If the two limits were scaled differently, calls would bunch up in the sliding window's sub-buckets, and
/// count for too long.
#[test]
fn an_estimate_is_accurate_to_one_percent_under_two_limits_with_similar_rates() {
    let pairs = [
        (fixed_window(1, Nanos::from_millis(100)), sliding_window(10, Nanos::from_secs(1), 10)),
        (sliding_window(1, Nanos::from_millis(100), 10), sliding_window(10, Nanos::from_secs(1), 10)),
        (fixed_window(1, Nanos::from_secs(7)), sliding_window(10, Nanos::from_secs(60), 10)),
    ];
    for (one, other) in pairs {
        let limits = vec![limit("one", one), limit("other", other)];
        let (limiter, now) = unused_limiter(resource(RESOURCE_NAME, limits));
        let step = calls(6_000);
        let estimated = estimate(&limiter, now, vec![step.clone()]).duration.unwrap();
        let actual = execute_calls(limiter, now, &step).duration.unwrap();
        assert!(estimated.0.abs_diff(actual.0) <= actual.0 / 100, "estimated {estimated}, but took {actual}");
    }
}

/// Each key frees room for one call long before the rest, and the last call of the work uses that room.
#[test]
fn an_estimate_matches_the_real_duration_under_a_partly_used_sliding_window() {
    let resource =
        resource_with_keys(vec![limit(LIMIT_NAME, sliding_window(74, seconds(7), 10))], &["blue", "green"]);
    let earlier_calls = 2;
    let (limiter, now) = limiter_after_calls(resource, earlier_calls, Nanos::from_millis(2_086));
    let step = instant_calls(3_107);
    let estimated = estimate(&limiter, now, vec![step.clone()]).duration;
    assert_eq!(estimated, execute_calls(limiter, now, &step).duration);
}

#[test]
fn a_token_bucket_with_a_dispatch_tolerance_is_estimated_within_one_percent() {
    for (capacity, per_second) in [(1, 20), (10, 100), (40, 80), (500, 100)] {
        let limits = vec![limit(LIMIT_NAME, token_bucket(capacity, per_second, seconds(1)))];
        let resource =
            Resource { dispatch_tolerance: Nanos::from_millis(500), ..resource(RESOURCE_NAME, limits) };
        let (limiter, now) = unused_limiter(resource);
        let estimated = estimate(&limiter, now, vec![instant_calls(8_000)]).duration.unwrap();
        let actual = execute_calls(limiter, now, &instant_calls(8_000)).duration.unwrap();
        assert!(estimated.0.abs_diff(actual.0) <= actual.0 / 100, "estimated {estimated}, but took {actual}");
    }
}

/// The estimate assumes that the first call reaches the vendor and opens its window.
#[test]
fn a_fixed_window_adds_no_estimated_delay_to_a_leaky_bucket_with_the_same_rate() {
    let opening = FixedWindow::new(3, Nanos::from_secs(60), Anchor::FirstRequest);
    let spaced = LeakyBucket::new(3, Nanos::from_secs(60));
    let limits = vec![
        limit("opening", LimitKind::FixedWindow(opening)),
        limit("spaced", LimitKind::LeakyBucket(spaced)),
    ];
    let (limiter, now) = unused_limiter(resource(RESOURCE_NAME, limits));
    let estimated = estimate(&limiter, now, vec![calls(10)]).duration;

    // The leaky bucket puts nine gaps of 20 s between the ten calls, and the window adds no delay.
    assert_eq!(estimated, Some(Nanos::from_secs(9 * 20)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]

    #[test]
    fn the_estimated_duration_of_under_600_calls_equals_their_real_duration(
        resource in any_resource(),
        earlier_calls in 0u64..50,
        idle_ms in 0u64..20_000,
        count in 1u64..600,
    ) {
        let (limiter, now) = limiter_after_calls(resource, earlier_calls, Nanos::from_millis(idle_ms));
        let step = instant_calls(count);
        let estimated = estimate(&limiter, now, vec![step.clone()]).duration;
        prop_assert_eq!(estimated, execute_calls(limiter, now, &step).duration);
    }

    #[test]
    #[ignore = "slow: run `just test-long`"]
    fn the_estimated_duration_of_thousands_of_calls_is_close_to_their_real_duration(
        resource in any_resource(),
        earlier_calls in 0u64..50,
        idle_ms in 0u64..20_000,
        count in 2_000u64..6_000,
    ) {
        let (limiter, now) = limiter_after_calls(resource, earlier_calls, Nanos::from_millis(idle_ms));
        let step = instant_calls(count);
        let estimated = estimate(&limiter, now, vec![step.clone()]).duration;
        let ActualRun { duration: actual, has_several_bottlenecks } = execute_calls(limiter, now, &step);
        let (Some(estimated), Some(actual)) = (estimated, actual) else {
            prop_assert_eq!(estimated, actual);
            return Ok(());
        };
        // With several bottlenecks, the delay at one limit depends on the size of the bursts that another
        // limit allows.
        let error_divisor = if has_several_bottlenecks { 10 } else { 100 };
        prop_assert!(estimated.0.abs_diff(actual.0) <= actual.0 / error_divisor, "estimated {estimated}, but took {actual}");
    }
}
