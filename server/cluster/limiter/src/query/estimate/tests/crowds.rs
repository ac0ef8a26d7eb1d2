//! Estimates behind the waiting requests of very many consumers.

use super::*;

/// How long the first call waits behind `requests` requests of each of 30,000 consumers. The simulation has
/// too few steps to look at these consumers one by one.
fn first_call_after(limits: Vec<Limit>, requests: u64) -> u64 {
    let stamp = Stamp::default();
    let limiter = limiter_with(stamp, [resource(RESOURCE_NAME, limits)]);
    let queued = |number| QueuedAhead {
        resource: ResourceName::new(RESOURCE_NAME).unwrap(),
        consumer: Label::new(&format!("user-{number}")).unwrap(),
        requests,
    };
    let ahead: Vec<_> = (0..30_000).map(queued).collect();
    let step = limiter.at(stamp).estimate(&work(vec![calls(1)]), &ahead).unwrap().steps.remove(0);
    assert_eq!(step.waiting_ahead, 30_000 * requests);
    step.first_call_after.unwrap().0 / seconds(1).0
}

#[test]
fn the_requests_of_all_waiting_consumers_are_granted_first() {
    let waited = first_call_after(vec![limit(LIMIT_NAME, token_bucket(10, 10, seconds(1)))], 1);
    assert!((2_970..=3_030).contains(&waited), "{waited} s");
}

#[test]
fn many_waiting_consumers_do_not_share_one_consumers_limit() {
    let per_consumer = |name, kind| Limit { scope: Scope::Consumer, ..limit(name, kind) };
    let limits = vec![
        limit(LIMIT_NAME, token_bucket(100, 100, seconds(1))),
        per_consumer("rate", token_bucket(1, 1, seconds(1))),
        per_consumer("slots", concurrency_limit(1)),
    ];
    let waited = first_call_after(limits, 2);
    assert!((590..=610).contains(&waited), "{waited} s");
}

#[test]
fn a_crowd_does_not_refill_the_planners_own_bucket() {
    let own = Limit { scope: Scope::Consumer, ..limit("own", token_bucket(1, 1, seconds(600))) };
    let limits = vec![limit(LIMIT_NAME, token_bucket(10, 10, seconds(1))), own];
    let stamp = Stamp::default();
    let name = ResourceName::new(RESOURCE_NAME).unwrap();
    let mut limiter = limiter_with(stamp, [resource(RESOURCE_NAME, limits)]);
    let work = work(vec![calls(1)]);
    let request = estimate::single_request(&calls(1), &work.consumer, Label::default());
    apply(&mut limiter, stamp, Command::from(request));

    let queued = |number| QueuedAhead {
        resource: name.clone(),
        consumer: Label::new(&format!("user-{number}")).unwrap(),
        requests: 1,
    };
    let ahead: Vec<_> = (0..500).map(queued).collect();
    let step = limiter.at(stamp).estimate(&work, &ahead).unwrap().steps.remove(0);
    let waited = step.first_call_after.unwrap().0 / seconds(1).0;
    assert!((590..=610).contains(&waited), "{waited} s");
}
