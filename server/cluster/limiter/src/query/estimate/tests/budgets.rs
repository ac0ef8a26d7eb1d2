//! Estimates for resources with budgets.
//!
//! A budget gives some consumers a part of a limit: a guaranteed minimum (the reserve) and a maximum (the
//! ceiling). The estimated work always belongs to the consumer `crm`. A call takes a second by default.

use super::*;

fn budget(name: &str, limit: &str, reserve_percent: u32, ceiling_percent: u32) -> Budget {
    let limit = LimitName::new(limit).unwrap();
    Budget {
        name: BudgetName::new(name).unwrap(),
        consumers: vec![Label::new(name).unwrap()],
        unbudgeted: false,
        weight: 1,
        shares: vec![BudgetShare { limit, reserve_percent, ceiling_percent }],
        schedule: None,
    }
}

/// A budget that lets `consumer` use at most `percent` of the limit.
fn ceiling(consumer: &str, percent: u32) -> Budget {
    budget(consumer, LIMIT_NAME, 0, percent)
}

/// A budget that keeps `percent` of the limit for `consumer`.
fn reserve(consumer: &str, percent: u32) -> Budget {
    budget(consumer, LIMIT_NAME, percent, 100)
}

#[track_caller]
fn assert_takes_about(step: &StepEstimate, expected: Nanos, error_below: Nanos) {
    let error = step.duration.unwrap().0.abs_diff(expected.0);
    assert!(error < error_below.0, "expected about {expected}, but got {step:?}");
}

/// Estimates one step of the consumer `crm`, on a resource with one limit and these budgets.
fn estimate_with_budgets_at(
    stamp: Stamp,
    kind: LimitKind,
    budgets: Vec<Budget>,
    step: WorkStep,
) -> StepEstimate {
    let limiter =
        limiter_with(stamp, [Resource { budgets, ..resource(RESOURCE_NAME, vec![limit(LIMIT_NAME, kind)]) }]);
    estimate(&limiter, stamp, vec![step]).steps.remove(0)
}

fn estimate_with_budgets(kind: LimitKind, budgets: Vec<Budget>, step: WorkStep) -> StepEstimate {
    estimate_with_budgets_at(Stamp::default(), kind, budgets, step)
}

#[test]
fn an_estimate_reports_a_budget_ceiling_as_the_bottleneck_when_it_slows_the_work() {
    let step = estimate_with_budgets(fixed_window(100, seconds(10)), vec![ceiling("crm", 25)], calls(1000));

    // At 25 calls per window, 1,000 calls need 40 windows. The last window opens after 390 s.
    assert_eq!(step.duration, Some(seconds(390)));
    assert_eq!(bottleneck(&step), LIMIT_NAME);
    assert_eq!(step.budget_cause, Some(BudgetCause::Ceiling));

    // This much work is simulated in chunks, with lengthened windows.
    let step =
        estimate_with_budgets(fixed_window(100, seconds(10)), vec![ceiling("crm", 25)], calls(1_000_000));
    assert_takes_about(&step, seconds(400_000), seconds(400));
    let step =
        estimate_with_budgets(token_bucket(100, 100, seconds(1)), vec![ceiling("crm", 25)], calls(1_000_025));
    assert_takes_about(&step, seconds(40_000), seconds(40));
}

#[test]
fn an_estimate_excludes_the_reserves_of_other_budgets() {
    let step = estimate_with_budgets(fixed_window(100, seconds(10)), vec![reserve("sales", 60)], calls(400));

    // The reserve leaves 40 calls per window, so 400 calls need 10 windows.
    assert_eq!(step.duration, Some(seconds(90)));
    assert_eq!(step.budget_cause, Some(BudgetCause::Reserve));

    // A call that costs more than the unreserved 40 can never be granted.
    let step = estimate_with_budgets(
        fixed_window(100, seconds(10)),
        vec![reserve("sales", 60)],
        WorkStep { cost: 41, ..single_call() },
    );
    assert_eq!(step.duration, None);
    assert_eq!(bottleneck(&step), LIMIT_NAME);
    assert!(step.impossible.unwrap().contains("at most 40"));

    // No call can be granted if the whole limit is reserved.
    let step =
        estimate_with_budgets(fixed_window(100, seconds(10)), vec![reserve("sales", 100)], single_call());
    assert!(step.impossible.unwrap().contains("reserved for other budgets"));
}

#[test]
fn an_estimate_uses_only_the_slots_that_the_budgets_allow() {
    // The 50 calls take 10 rounds with a ceiling of 5 slots, and 5 rounds if 10 of the 20 slots are reserved
    // for `sales`.
    let two_second_calls = |count| WorkStep { call_duration: seconds(2), ..calls(count) };
    assert_eq!(
        estimate_with_budgets(concurrency_limit(20), vec![ceiling("crm", 25)], two_second_calls(50)).duration,
        Some(seconds(20))
    );
    let half_reserved = vec![reserve("sales", 50), ceiling("crm", 100)];
    assert_eq!(
        estimate_with_budgets(concurrency_limit(20), half_reserved, two_second_calls(50)).duration,
        Some(seconds(10))
    );
}

#[test]
fn an_estimate_is_unchanged_when_another_budget_uses_only_its_reserved_slots() {
    let stamp = Stamp::default();
    let budgets = vec![reserve("sales", 50)];
    let mut limiter = limiter_with(
        stamp,
        [Resource { budgets, ..resource(RESOURCE_NAME, vec![limit(LIMIT_NAME, concurrency_limit(4))]) }],
    );

    // Lets `sales` take more slots, then estimates 8 calls of a second each. `sales` has a reserve of 2
    // slots.
    let mut duration_after_sales_takes = |more_slots: usize| {
        for _ in 0..more_slots {
            let call =
                estimate::single_request(&single_call(), &Label::new("sales").unwrap(), Label::default());
            apply(&mut limiter, stamp, Command::from(call));
        }
        estimate(&limiter, stamp, vec![calls(8)]).steps.remove(0).duration
    };
    assert_eq!(duration_after_sales_takes(0), Some(seconds(4)));
    assert_eq!(duration_after_sales_takes(2), Some(seconds(4)));

    // The third slot exceeds the reserve of `sales`, so the work has one slot less.
    assert_eq!(duration_after_sales_takes(1), Some(seconds(8)));
}

#[test]
fn work_runs_only_during_its_budgets_scheduled_hours() {
    // Every day from 8:00 to 18:00.
    let hours = OpenHours { weekdays: 0b111_1111, from: 8 * 60, to: 18 * 60 };
    let schedule = Schedule { time_zone: TimeZoneName::new("Europe/Berlin").unwrap(), open: vec![hours] };
    let crm = Budget { schedule: Some(schedule), shares: vec![], ..ceiling("crm", 100) };
    let estimate_calls = |count| {
        // 6:00 in Berlin, where clocks go forward in the night to the 29th.
        estimate_with_budgets_at(
            parse_stamp("2026-03-28T05:00:00Z"),
            token_bucket(1, 1, seconds(1)),
            vec![crm.clone()],
            calls(count),
        )
    };
    let step = estimate_calls(10 * 3600);
    assert_eq!(step.first_call_after, Some(seconds(2 * 3600)));

    // The budget opens after two hours. The calls then take ten hours, at one call per second.
    assert!(step.duration.unwrap().0.abs_diff(seconds(12 * 3600).0) <= seconds(18).0, "{step:?}");
    let step = estimate_calls(11 * 3600);

    // The budget then closes for a night of 13 hours, and the remaining calls take one more hour.
    assert!(step.duration.unwrap().0.abs_diff(seconds(26 * 3600).0) <= seconds(60).0, "{step:?}");
    assert_eq!(step.budget_cause, Some(BudgetCause::Schedule));
}
