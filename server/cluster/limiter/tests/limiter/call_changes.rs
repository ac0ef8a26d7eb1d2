//! Tests which grants of a log entry share one change of the statistics.

use tollgate_limiter::*;

fn request(resource: &str, consumer: &str, operation: &str, cost: u64) -> Acquire {
    Acquire {
        consumer: Label::new(consumer).unwrap(),
        operation: Label::new(operation).unwrap(),
        cost,
        ..Acquire::new(ResourceName::new(resource).unwrap())
    }
}

fn create(name: &str) -> Command {
    let bucket = LimitKind::TokenBucket(TokenBucket::new(100, 100, Nanos::from_secs(1)));
    let limit = Limit::new(LimitName::new("calls").unwrap(), bucket);
    Resource::new(ResourceName::new(name).unwrap(), vec![limit]).into()
}

#[test]
fn only_consecutive_first_tries_with_the_same_labels_share_a_change() {
    let release = Command::Release(Release::with_outcome(PermitId(1), CallOutcome::Ok));
    let retry = Acquire { call_id: Some(CallId(7)), ..request("crm", "sync", "", 6) };
    let commands = [
        create("crm"),
        create("mail"),
        request("crm", "sync", "", 2).into(),
        request("crm", "sync", "", 3).into(),
        release,
        request("crm", "sync", "", 4).into(),
        retry.into(),
        request("crm", "sync", "", 7).into(),
        request("crm", "sync", "search", 8).into(),
        request("crm", "import", "search", 9).into(),
        request("mail", "import", "search", 10).into(),
    ];
    let mut limiter = Limiter::new(LogVersion::LATEST);
    let events = limiter.apply(Stamp::default(), &commands);

    let calls_and_costs = Vec::from_iter(events.calls.iter().map(|change| (change.calls, change.cost)));
    assert_eq!(calls_and_costs, [(2, 5), (0, 0), (1, 4), (1, 6), (1, 7), (1, 8), (1, 9), (1, 10)]);
}

#[test]
fn recycled_events_do_not_appear_in_the_next_entry() {
    let mut limiter = Limiter::new(LogVersion::LATEST);
    let commands = [create("crm"), request("crm", "sync", "", 1).into()];
    let first = limiter.apply(Stamp::default(), &commands);
    assert_eq!((first.results.len(), first.calls.len(), first.call_events.len()), (2, 1, 1));

    limiter.recycle(first);
    let second = limiter.apply(Stamp::default(), &[]);
    assert_eq!((second.results.len(), second.calls.len(), second.call_events.len()), (0, 0, 0));
}
