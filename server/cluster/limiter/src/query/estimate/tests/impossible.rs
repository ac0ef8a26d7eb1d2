//! Tests estimates for work that is invalid or can never finish.

use super::*;

#[test]
fn a_call_that_costs_more_than_the_daily_quota_is_estimated_as_impossible() {
    let stamp = Stamp::default();
    let limiter =
        limiter_with(stamp, [resource(RESOURCE_NAME, vec![limit("daily", daily_quota(1000, "UTC"))])]);
    let estimated = estimate(&limiter, stamp, vec![single_call(), WorkStep { cost: 5000, ..calls(3) }]);
    assert_eq!(estimated.duration, None);
    assert_eq!(estimated.done_at, None);
    assert_eq!(estimated.binding_step, 1);
    assert_eq!(bottleneck(&estimated.steps[1]), "daily");
    let problem = estimated.steps[1].impossible.as_deref().unwrap();
    assert!(problem.contains("at most 1000, the most that limit `daily` ever grants"), "{problem}");
    assert_eq!(estimated.steps[0].duration, Some(Nanos::ZERO));
}

#[test]
fn work_that_takes_more_than_400_days_is_impossible() {
    for kind in [
        daily_quota(1000, "UTC"),
        fixed_window(1, seconds(60)),
        token_bucket(1, 1, seconds(60)),
        concurrency_limit(1),
    ] {
        let step = estimate_under_limit(kind, WorkStep { call_duration: seconds(60), ..calls(1_000_000) });
        let problem = step.impossible.unwrap();
        assert_eq!(problem, format!("it would take more than {HORIZON}"));
        assert_eq!(step.limit.unwrap().as_str(), LIMIT_NAME);
    }

    // 400 days exactly.
    assert_eq!(estimate_under_limit(daily_quota(1000, "UTC"), calls(401_000)).duration, Some(HORIZON));
}

#[test]
fn an_invalid_step_is_rejected_with_its_index_and_field() {
    let stamp = Stamp::default();
    let by_consumer = Limit { scope: Scope::Consumer, ..limit("each", token_bucket(10, 10, seconds(1))) };
    let limiter = limiter_with(
        stamp,
        [resource(RESOURCE_NAME, vec![limit(LIMIT_NAME, token_bucket(1, 1, seconds(1))), by_consumer])],
    );
    let rejected = |work: Work| limiter.at(stamp).estimate(&work, &[]).unwrap_err();
    let invalid_field_of_second_step = |work: Work| match rejected(work) {
        WorkRejection { step: 1, rejection: CommandError::Invalid(violation) } => violation.field,
        other => panic!("{other:?}"),
    };

    // An unknown API key.
    let blue = Label::new("blue").unwrap();
    assert_eq!(
        invalid_field_of_second_step(work(vec![single_call(), WorkStep { key: blue, ..single_call() }])),
        "key"
    );

    // An unknown dimension.
    let amounts = [(Dimension::new("tokens").unwrap(), 5)].into();
    assert_eq!(
        invalid_field_of_second_step(work(vec![single_call(), WorkStep { amounts, ..single_call() }])),
        "amounts[\"tokens\"]"
    );

    // A missing consumer, which the per-consumer limit needs.
    let without_consumer = Work { consumer: Label::default(), ..work(vec![single_call()]) };
    let rejection = rejected(without_consumer);
    assert!(matches!(rejection, WorkRejection { step: 0, rejection: CommandError::Invalid(_) }));

    let at_unknown_resource = WorkStep { resource: ResourceName::new("no/where").unwrap(), ..single_call() };
    let not_found = WorkRejection { step: 1, rejection: CommandError::ResourceNotFound };
    assert_eq!(rejected(work(vec![single_call(), at_unknown_resource])), not_found);
}
