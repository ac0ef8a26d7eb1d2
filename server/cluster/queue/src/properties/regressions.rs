//! Regression tests: sequences of events in which a request waited that could have been granted.
//!
//! Each test's comment describes the bug that it guards against. A request *yields* if it fits the limit, but
//! must let another request go first. A *backdated* grant, which `catch_up` makes, uses capacity that became
//! available between two log entries.

use std::{collections::BTreeSet, sync::Arc};

use tollgate_limiter::*;

use super::{
    generate::{Event, LimitSpec, reserve_third_for_sync, resource},
    leader::SimulatedLeader,
};
use crate::{Dequeued, QueueTime, Waiter, WaitingQueue};

const AGEING: Nanos = Nanos::from_secs(1);

fn label(text: &str) -> Label {
    Label::new(text).unwrap()
}

/// Builds a permit request. By default it is for the resource `acme`, costs 1, has medium priority and
/// accepts any API key.
struct RequestBuilder(Acquire);

fn request_from(consumer: &str) -> RequestBuilder {
    RequestBuilder(Acquire {
        cost: 1,
        consumer: label(consumer),
        subject: label("jane"),
        priority: Priority::Medium,
        ..Acquire::new(ResourceName::new("acme").unwrap())
    })
}

impl RequestBuilder {
    fn resource(self, name: &str) -> Self {
        Self(Acquire { resource: ResourceName::new(name).unwrap(), ..self.0 })
    }

    fn cost(self, cost: u64) -> Self {
        Self(Acquire { cost, ..self.0 })
    }

    fn high_priority(self) -> Self {
        Self(Acquire { priority: Priority::High, ..self.0 })
    }

    fn api_key(self, key: &str) -> Self {
        Self(Acquire { key: label(key), ..self.0 })
    }

    fn coalesce_key(self, key: &str) -> Self {
        Self(Acquire { coalesce_key: Some(CoalesceKey::new(key).unwrap()), ..self.0 })
    }

    fn max_wait_secs(self, seconds: u64) -> Event {
        Event::Acquire {
            acquire: Box::new(self.0),
            waited_for: Nanos::ZERO,
            max_wait: Nanos::from_secs(seconds),
        }
    }
}

fn release_second_newest_permit() -> Event {
    Event::Release { nth_newest: 1, actual_cost: None, outcome: CallOutcome::Ok }
}

/// Runs the events, and checks the queue's invariants after each event.
fn run_and_check_invariants(resources: Vec<Resource>, events: &[Event]) {
    let mut leader = SimulatedLeader::new(resources);
    for event in events {
        leader.handle(event);
        leader.check_invariants();
    }
    leader.drain_and_assert_empty();
}

/// A new request yielded in the shared line, and moved to the line of its own budget. There it no longer
/// counted as new, so it had precedence after all, but the queue did not check it again.
#[test]
fn a_request_keeps_its_queue_position_when_it_starts_waiting_for_its_budget() {
    let window = FixedWindow::new(4, Nanos::from_secs(5), Anchor::Epoch);
    let limit = LimitSpec::new(LimitKind::FixedWindow(window));
    let budgets = reserve_third_for_sync(&limit);
    let acme = Resource { budgets, ..resource("acme", vec![limit], AGEING) };
    let events = [
        request_from("sync").cost(3).high_priority().max_wait_secs(0),
        request_from("sync").cost(1).high_priority().max_wait_secs(0),
        request_from("export").cost(2).max_wait_secs(30),
        request_from("export").cost(1).high_priority().max_wait_secs(2),
        Event::SleepUntilWake,
        request_from("export").cost(1).max_wait_secs(30),
        Event::SleepUntilWake,
        request_from("sync").cost(1).high_priority().max_wait_secs(0),
        request_from("export").cost(2).api_key("blue").max_wait_secs(2),
        request_from("sync").cost(1).max_wait_secs(2),
    ];
    run_and_check_invariants(vec![acme], &events);
}

/// A request yielded to another request's reserved place. It then became the first in that line, which ended
/// the reservation, but the queue did not check it again.
#[test]
fn a_request_is_checked_again_when_the_reservation_that_blocked_it_ends() {
    let bucket = TokenBucket::new(5, 1, Nanos::from_secs(1));
    let limit = LimitSpec::new(LimitKind::TokenBucket(bucket));
    let mut acme = resource("acme", vec![limit], AGEING);
    acme.feedback.ramp = Nanos::ZERO;
    let name = acme.name.clone();
    let events = [
        Event::RaiseLimits(name.clone()),
        request_from("sync").cost(1).high_priority().max_wait_secs(0),
        request_from("sync").cost(1).high_priority().max_wait_secs(0),
        request_from("export").cost(4).max_wait_secs(2),
        request_from("export").cost(3).api_key("blue").max_wait_secs(30),
        Event::VendorResponse {
            resource: name,
            outcome: CallOutcome::Ok,
            retry_after: Some(Nanos::from_secs(1)),
        },
        request_from("sync").cost(1).max_wait_secs(30),
        release_second_newest_permit(),
        Event::BusyLeader(Nanos::from_secs(1)),
    ];
    run_and_check_invariants(vec![acme], &events);
}

/// A request yielded while grants were being backdated. The time until its reserve had room was counted from
/// now, instead of from the backdated time.
#[test]
fn reserved_capacity_that_refills_between_log_entries_is_granted_without_delay() {
    let bucket = |capacity, refill_amount| -> LimitSpec {
        let bucket = TokenBucket::new(capacity, refill_amount, Nanos::from_secs(1));
        LimitSpec::new(LimitKind::TokenBucket(bucket))
    };
    let acme = Resource {
        budgets: reserve_third_for_sync(&bucket(5, 1)),
        ..resource("acme", vec![bucket(5, 1), bucket(4, 2)], AGEING)
    };
    let events = [
        request_from("sync").cost(2).high_priority().max_wait_secs(0),
        Event::RaiseLimits(acme.name.clone()),
        request_from("sync").cost(2).high_priority().max_wait_secs(0),
        request_from("sync").cost(1).max_wait_secs(30),
        request_from("export").cost(4).high_priority().max_wait_secs(30),
        Event::BusyLeader(Nanos::from_secs(2)),
    ];
    run_and_check_invariants(vec![acme], &events);
}

/// The last waiting request was scheduled for a check, because the vendor call whose result it could share
/// had ended. The request left the queue before that check, and its resource then stayed scheduled forever.
#[test]
fn the_queue_schedules_no_wakeup_after_the_last_waiting_request_leaves() {
    let pool = Concurrency { lease_max: Nanos::from_secs(100), ..Concurrency::new(1, Nanos::from_secs(2)) };
    let pool = LimitSpec::new(LimitKind::Concurrency(pool));
    let request_for = |resource: &str| request_from("sync").resource(resource).high_priority();
    let events = [
        request_for("acme").max_wait_secs(30),
        request_for("acme").coalesce_key("k1").max_wait_secs(30),
        request_for("acme").max_wait_secs(30),
        request_for("acme").coalesce_key("k1").max_wait_secs(30),
        Event::SleepUntilWake,
        request_for("zeta").max_wait_secs(30),
        // This release carries a result for the other request with the key `k1`.
        release_second_newest_permit(),
    ];
    let resources = ["acme", "zeta"].map(|name| resource(name, vec![pool.clone()], AGEING));
    run_and_check_invariants(resources.to_vec(), &events);
}

/// `catch_up` and `dequeue` each resume where their own last run stopped. Otherwise the same resources
/// would always be first.
#[test]
fn busy_resources_are_served_round_robin() {
    let second = Nanos::from_secs(1);
    let bucket = LimitKind::TokenBucket(TokenBucket::new(1_000, 1, second));
    let leaky = LimitKind::LeakyBucket(LeakyBucket::new(1_000, second));
    let with_long_queue = |name, kind| Resource {
        queueing: Queueing { max_waiters: 1_000, max_waiters_per_consumer: 1_000, ageing: AGEING },
        ..resource(name, vec![LimitSpec::new(kind)], AGEING)
    };

    // Queue 100 requests for each of five resources.
    let names = ["bucket/a", "bucket/b", "bucket/c", "leaky/a", "leaky/b"];
    let mut limiter = Limiter::new(LogVersion::LATEST);
    let mut queue = WaitingQueue::default();
    let start = QueueTime::default();
    for name in names {
        let kind = if name.starts_with("leaky") { leaky.clone() } else { bucket.clone() };
        limiter.apply(start.stamp, &[Command::from(with_long_queue(name, kind))]);
        for _ in 0..100 {
            let RequestBuilder(acquire) = request_from("sync").resource(name);
            let waiter = Waiter {
                asks_again: false,
                is_in_batch: false,
                acquire: Arc::new(acquire),
                waited_for: Nanos::ZERO,
                max_wait: Nanos::from_secs(30),
                caller: name,
            };
            queue.enter(waiter, &limiter, start).expect("the queue has room");
        }
    }

    // Run the queue five times, and record which resources get grants.
    let now = start.after(Nanos::from_millis(20));
    let grants_per_run = 5;
    let mut caught_up = BTreeSet::new();
    let mut served = BTreeSet::new();
    for _ in 0..names.len() {
        let callers = |dequeued: Vec<Dequeued<&'static str>>| {
            dequeued.into_iter().map(|request| match request {
                Dequeued::Propose { waiter, .. } | Dequeued::Refuse { waiter, .. } => waiter.caller,
            })
        };
        caught_up.extend(callers(queue.catch_up(
            &limiter,
            start,
            now,
            &|name| DryRun::new(&limiter, name),
            grants_per_run,
        )));
        let may_propose = |_: &ResourceName| true;
        let no_copy_with_proposals = |_: &ResourceName| None;
        served.extend(callers(queue.dequeue(
            &limiter,
            now,
            &may_propose,
            &no_copy_with_proposals,
            grants_per_run,
        )));
    }

    // Only the two leaky buckets need backdated grants. Each run may grant only 5 requests, yet every
    // resource must be served.
    assert_eq!(caught_up.into_iter().collect::<Vec<_>>(), ["leaky/a", "leaky/b"]);
    assert_eq!(served.into_iter().collect::<Vec<_>>(), names);
}
