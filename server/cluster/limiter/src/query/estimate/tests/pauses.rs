//! Tests estimates for calls that an operator has paused or the vendor has throttled.

use super::*;

#[test]
fn an_estimate_lists_vendor_throttling_as_a_cause_only_if_it_is_the_longest_delay() {
    let stamp = Stamp::default();
    let operation = Label::new("search").unwrap();
    let mut limiter = limiter_with_limit(stamp, token_bucket(10, 10, seconds(1)));
    let concerns = Some(vec![CallLabel::Operation]);

    // The vendor throttles the operation `search` for 1,800 s. The limit allows 10 calls a second.
    let report = Report {
        answer: VendorAnswer { wait: Some(seconds(1_800)), concerns, ..VendorAnswer::default() },
        operation: operation.clone(),
        ..Report::new(ResourceName::new(RESOURCE_NAME).unwrap(), CallOutcome::Throttled)
    };
    apply(&mut limiter, stamp, Command::from(report));
    let estimate_step = |step| estimate(&limiter, stamp, vec![step]).steps.remove(0);
    let searches = |number| estimate_step(WorkStep { operation: operation.clone(), ..calls(number) });
    let refused_searches = Some(CallScope { operation: operation.clone(), ..CallScope::default() });

    // One search waits only for the vendor, so the estimate names no limit.
    let one_search = searches(1);
    assert_eq!(one_search.duration, Some(seconds(1_800)));
    assert_eq!(bottleneck(&one_search), "");
    assert_eq!(one_search.refused, refused_searches);

    // The limit delays 1,000 searches by about 100 s, which is less than the vendor's wait. Both causes are
    // named.
    let thousand_searches = searches(1_000);
    assert_eq!(bottleneck(&thousand_searches), LIMIT_NAME);
    assert_eq!(thousand_searches.refused, refused_searches);

    // The limit delays 100,000 searches by about 10,000 s, so the vendor's shorter wait is no longer named.
    let many_searches = searches(100_000);
    assert_eq!(bottleneck(&many_searches), LIMIT_NAME);
    assert_eq!(many_searches.refused, None);

    // Calls of other operations are not affected.
    assert_eq!(estimate_step(calls(100)).refused, None);
}

#[test]
fn an_estimate_starts_the_work_only_after_the_resources_pause_ends() {
    let stamp = Stamp::default();
    let mut limiter = limiter_with_limit(stamp, token_bucket(10, 10, seconds(1)));
    let mut estimate_after_pause = |left| {
        let resource = ResourceName::new(RESOURCE_NAME).unwrap();
        let key = Label::default();
        let pause = Pause { left, reason: Label::default() };
        apply(&mut limiter, stamp, Command::PauseResource(PauseResource::new(resource, key, pause)));
        estimate(&limiter, stamp, vec![calls(110)]).steps.remove(0)
    };

    // After the pause, 10 calls pass at once and the other 100 take 10 s.
    let step = estimate_after_pause(Some(seconds(30)));
    assert_eq!(step.first_call_after, Some(seconds(30)));
    assert_eq!(step.duration, Some(seconds(40)));

    // A pause without an end makes the work impossible.
    let step = estimate_after_pause(None);
    assert_eq!(step.impossible.as_deref(), Some("`hubspot/acme` is paused until somebody resumes it"));
}

#[test]
fn an_estimate_includes_the_vendors_retry_after_and_the_slow_restart_after_it() {
    let stamp = Stamp::default();
    let operation = Label::new("search").unwrap();
    let search =
        Limit { operations: vec![operation.clone()], ..limit("search", token_bucket(10, 10, seconds(1))) };
    let mut limiter = limiter_with(
        stamp,
        [resource(RESOURCE_NAME, vec![search, limit("all", token_bucket(100, 100, seconds(1)))])],
    );
    let step = WorkStep { operation: operation.clone(), ..calls(40) };
    let exhausted = vec![LimitName::new("search").unwrap()];
    let report = Report {
        answer: VendorAnswer { wait: Some(seconds(5)), exhausted, ..VendorAnswer::default() },
        operation,
        ..Report::new(step.resource.clone(), CallOutcome::Throttled)
    };
    apply(&mut limiter, stamp, Command::from(report));

    // Only searches wait for the Retry-After time.
    let estimated = estimate(&limiter, stamp, vec![step.clone(), calls(1)]).steps;
    assert_eq!(estimated[0].first_call_after, Some(seconds(5)));
    assert_eq!(estimated[1].first_call_after, Some(Nanos::ZERO));

    // Make the 40 calls for real, and compare their duration with the estimate.
    let mut now = stamp;
    let mut granted = 0;
    while granted < 40 {
        let call = estimate::single_request(&step, &Label::default(), Label::default());
        match apply(&mut limiter, now, Command::from(call)) {
            CommandOutcome::Denied(denial) => now = now.after(denial.retry_after.unwrap()),
            _ => granted += 1,
        }
    }
    assert_eq!(estimated[0].duration, Some(now.cluster.since(stamp.cluster)));
    assert!(now.cluster > stamp.after(seconds(7)).cluster, "the calls were not slowed down after the block");
}
