//! Tests conversions between API messages and the types of the limiter.

use std::sync::Arc;

use prost::Message;
use prost_types::Duration;
use tollgate_definitions::message::definition;
use tollgate_limiter::{Command, Nanos, PermitId, Priority, StoredResource};
use tollgate_proto::v1;
use tollgate_replica::call::Call;
use tollgate_vendors::feedback::FeedbackContext;
use tonic::Code;

use super::{permit::permit_id, *};

const QUEUE_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(10);

fn seconds(seconds: i64) -> Option<Duration> {
    Some(Duration { seconds, nanos: 0 })
}

fn resource() -> v1::Resource {
    let window = v1::SlidingWindow { amount: 10, period: seconds(1), resolution: 0 };
    let kind = Some(v1::limit::Kind::SlidingWindow(window));
    let limit = v1::Limit { name: "l".into(), kind, ..Default::default() };
    v1::Resource { name: "vendor/account".into(), limits: vec![limit], ..Default::default() }
}

#[test]
fn omitted_fields_of_a_permit_request_get_their_defaults() {
    let request =
        v1::AcquirePermitRequest { resource: "vendor/account".into(), attempt: 3, ..Default::default() };
    let Ok(Call::Command { command: Command::Acquire(acquire), attempt, wait: None, .. }) =
        acquire::call(request, QUEUE_WAIT_MAX)
    else {
        panic!("a request with only a resource should parse as an acquire that does not wait")
    };

    // A cost of 0 means that the resource's definition sets the cost.
    assert_eq!(acquire.cost, 0);
    assert_eq!(acquire.priority, Priority::Medium);
    assert_eq!(acquire.lease, None);
    assert_eq!(acquire.request_id, None);
    assert_eq!(attempt, 3);
}

#[test]
fn the_caching_request_parser_returns_the_same_results_as_a_fresh_parser() {
    let base = v1::AcquirePermitRequest { resource: "vendor/account".into(), ..Default::default() };
    let edited = |change: fn(&mut v1::AcquirePermitRequest)| {
        let mut request = base.clone();
        change(&mut request);
        request
    };
    let requests = [
        base.clone(),
        base.clone(),
        edited(|request| request.request_id = "a".into()),
        edited(|request| request.request_id = "\n".into()),
        base.clone(),
        edited(|request| request.cost = Some(0)),
        edited(|request| request.cost = Some(0)),
        edited(|request| request.max_wait = seconds(-1)),
        edited(|request| request.max_wait = seconds(1)),
        edited(|request| (request.request_id, request.consumer) = ("b".into(), "sync".into())),
        edited(|request| request.consumer = "sync".into()),
        edited(|request| request.attempt = 2),
    ];

    // One parser reads all requests, valid or not. Each result must equal that of a fresh parser
    // (`acquire::call`).
    let mut parser = acquire::AcquireParser::default();
    let parsed = requests.map(|request| {
        let parsed = parser.read(request.clone(), QUEUE_WAIT_MAX);
        assert_eq!(parsed, acquire::call(request, QUEUE_WAIT_MAX));
        parsed
    });
    let acquire = |index: usize| match &parsed[index] {
        Ok(Call::Command { command: Command::Acquire(acquire), .. }) => acquire,
        other => panic!("expected an acquire, got {other:?}"),
    };

    // Requests 0 to 4 differ only in their request ids, so the three without an id share one allocation.
    assert!(Arc::ptr_eq(acquire(0), acquire(1)) && Arc::ptr_eq(acquire(0), acquire(4)));
}

#[test]
fn only_canonical_permit_ids_are_accepted() {
    assert_eq!(permit_id(PermitId(42)), "p0-2a");
    for id in [0, 1, 42, u64::MAX] {
        let request = v1::RenewPermitRequest { permit_id: permit_id(PermitId(id)), lease: None };
        let Ok(Call::Command { command: Command::Renew(renew), .. }) = permit::renew(&request) else {
            panic!("the id of permit {id} did not parse")
        };
        assert_eq!(renew.permit, PermitId(id));
    }

    let malformed_ids = [
        "p1-2a",
        "p0-2A",
        "p0-02a",
        "p0-+2a",
        "p0-",
        "p0",
        "2a",
        "p0-10000000000000000",
        "p0-2a ",
        "ü",
        "p00-1",
    ];
    for malformed in malformed_ids {
        let renew = permit::renew(&v1::RenewPermitRequest { permit_id: malformed.into(), lease: None });
        let release = permit::release(
            v1::ReleasePermitRequest { permit_id: malformed.into(), ..Default::default() },
            &FeedbackContext::default(),
        );
        for failure in [renew.unwrap_err(), release.unwrap_err()] {
            let error = failure.into_call_error();
            assert_eq!(
                (error.code, error.reason.as_str()),
                (Code::NotFound.into(), "PERMIT_NOT_FOUND"),
                "{malformed}"
            );
        }
    }
}

/// A usage report with long names and long lists, which is far too large for one gRPC message.
fn huge_usage() -> tollgate_limiter::ResourceUsage {
    let text = tollgate_limiter::Label::new(&"x".repeat(200)).unwrap();
    let held = tollgate_limiter::HeldSlot {
        limit: tollgate_limiter::LimitName::new("slots").unwrap(),
        scope_value: text.clone(),
        index: 1,
        generation: 1,
        permit: PermitId(1),
        consumer: text.clone(),
        subject: text.clone(),
        operation: text.clone(),
        held_for: Nanos(1),
        lease_left: Nanos(1),
        free_in: None,
        lease_expired: false,
    };
    let limit = tollgate_limiter::LimitName::new(&"l".repeat(64)).unwrap();
    let budget_use = tollgate_limiter::BudgetUse {
        limit: limit.clone(),
        scope_value: text.clone(),
        reserve: u64::MAX,
        reserve_left: u64::MAX,
        ceiling: u64::MAX,
        used: u64::MAX,
    };
    let budget = tollgate_limiter::BudgetFigures {
        budget: limit.clone(),
        open: true,
        changes_in: Some(Nanos(1)),
        uses: vec![budget_use; 3_200],
    };
    let consumer = tollgate_limiter::ConsumerFigures {
        consumer: text,
        budget: None,
        waiting: [0; 3],
        oldest_wait: None,
        uses: vec![tollgate_limiter::ConsumerUse { limit, used: u64::MAX }; 32],
    };
    let stored = StoredResource::new(definition(resource()).unwrap(), 1);
    tollgate_limiter::ResourceUsage {
        stored,
        limits: vec![],
        wall_lead: None,
        reached_max_instances: None,
        held: vec![held; 10_000],
        settleable_permits: 0,
        budgets: vec![budget; 32],
        consumers: vec![consumer; 1_000],
        waiting: 0,
        storage_full: false,
    }
}

#[test]
fn a_usage_response_is_truncated_to_fit_a_grpc_message() {
    // Check that the response fits into gRPC's default limit of 4 MiB, and still has a useful part of each
    // list.
    let response = usage::figures(huge_usage(), Default::default());
    assert!(response.encoded_len() < 4 << 20);
    assert!(response.held.len() > 1_000);
    assert_eq!(response.budgets.len(), 32);
    assert!(response.budgets.iter().all(|budget| budget.uses.len() > 50));
    assert!(response.consumers.len() > 200);
}

#[test]
fn waited_for_orders_the_attempts_of_a_request_that_does_not_number_them() {
    let number = |request_id: &str, attempt, waited_for| {
        let request = v1::AcquirePermitRequest {
            resource: "crm".into(),
            request_id: request_id.into(),
            attempt,
            waited_for,
            ..Default::default()
        };
        match acquire::call(request, QUEUE_WAIT_MAX) {
            Ok(Call::Command { attempt, .. }) => attempt,
            other => panic!("expected a command, got {other:?}"),
        }
    };
    let micros = |micros: i32| Some(Duration { seconds: 0, nanos: micros * 1_000 });

    // The leader takes 0 and 1 for a first attempt.
    let waits = [None, micros(50), micros(1_000), seconds(3), seconds(100 * 86_400)];
    assert_eq!(waits.map(|waited_for| number("id", 0, waited_for)), [0, 1, 2, 3_001, u32::MAX]);
    assert_eq!(number("id", 1, seconds(3)), 1);
    assert_eq!(number("", 0, seconds(3)), 0);
}
