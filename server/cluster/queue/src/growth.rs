//! Tests that the queue's work and memory grow no faster than the number of waiting requests.

use std::{cell::Cell, sync::Arc};

use tollgate_limiter::*;

use crate::{Dequeued, QueueTime, Waiter, WaitingQueue, dequeue::RESOURCES_PER_ROUND};

const HOUR: Nanos = Nanos::from_secs(3_600);
const GRANTS_PER_ROUND: usize = 256;

/// Unused resources with `kind` as their limit, and one request for each.
fn one_request_each(resources: usize, kind: &LimitKind) -> (Limiter, Vec<Waiter<usize>>) {
    let mut limiter = Limiter::new(LogVersion::LATEST);
    let mut waiters = Vec::new();
    for caller in 0..resources {
        let name = ResourceName::new(&format!("crm/{caller:05}")).unwrap();
        let limit = Limit::new(LimitName::new("calls").unwrap(), kind.clone());
        let create = Command::from(Resource::new(name.clone(), vec![limit]));
        limiter.apply(Stamp::default(), &[create]);
        let acquire = Arc::new(Acquire::new(name));
        let asks_again = false;
        let is_in_batch = false;
        waiters.push(Waiter {
            acquire,
            waited_for: Nanos::ZERO,
            max_wait: HOUR,
            asks_again,
            is_in_batch,
            caller,
        });
    }
    (limiter, waiters)
}

fn queue_of(waiters: Vec<Waiter<usize>>, limiter: &Limiter) -> WaitingQueue<usize> {
    let mut queue = WaitingQueue::default();
    for waiter in waiters {
        queue.enter(waiter, limiter, QueueTime::default()).unwrap();
    }
    queue
}

fn use_up(limiter: &mut Limiter, waiters: &[Waiter<usize>]) {
    let requests: Vec<_> = waiters.iter().map(|waiter| Command::Acquire(waiter.acquire.clone())).collect();
    limiter.apply(Stamp::default(), &requests);
}

fn once_a_day() -> LimitKind {
    LimitKind::TokenBucket(TokenBucket::new(1, 1, Nanos::from_secs(24 * 3_600)))
}

#[test]
fn rounds_look_at_each_ready_resource_about_once_and_skip_none() {
    let resources = 3 * RESOURCES_PER_ROUND;
    let (limiter, waiters) = one_request_each(resources, &once_a_day());
    let mut queue = queue_of(waiters, &limiter);

    let looked_at = Cell::new(0);
    let may_propose = |_: &ResourceName| {
        looked_at.set(looked_at.get() + 1);
        true
    };
    let mut granted = Vec::new();
    while !queue.is_empty() {
        for request in
            queue.dequeue(&limiter, QueueTime::default(), &may_propose, &|_| None, GRANTS_PER_ROUND)
        {
            let Dequeued::Propose { waiter, .. } = request else { panic!("{request:?}") };
            granted.push(waiter.caller);
        }
    }
    assert!(looked_at.get() < 2 * resources, "looked at {} resources", looked_at.get());
    assert_eq!(granted, Vec::from_iter(0..resources));
}

#[test]
fn catching_up_looks_at_a_bounded_number_of_resources_and_continues_after_them() {
    let leaky = LimitKind::LeakyBucket(LeakyBucket::new(1_000, Nanos::from_secs(1)));
    let (limiter, waiters) = one_request_each(RESOURCES_PER_ROUND + 10, &leaky);
    let mut queue = queue_of(waiters, &limiter);

    let last = ResourceName::new(&format!("crm/{:05}", RESOURCES_PER_ROUND + 9)).unwrap();
    let only_last = |name: &ResourceName| if *name == last { DryRun::new(&limiter, name) } else { None };
    let since = QueueTime::default();
    let now = since.after(Nanos::from_millis(20));
    let grants = [(); 2].map(|()| queue.catch_up(&limiter, since, now, &only_last, GRANTS_PER_ROUND).len());
    assert_eq!(grants, [0, 1]);
}

#[test]
fn the_statistics_of_a_few_consumers_need_no_list_of_all_consumers() {
    let (limiter, waiters) = one_request_each(1, &once_a_day());
    let name = waiters[0].acquire.resource.clone();
    let consumer = |number: u64| Label::new(&format!("user-{number:04}")).unwrap();
    let waiter = |number| Waiter {
        acquire: Arc::new(Acquire { consumer: consumer(number), ..Acquire::new(name.clone()) }),
        waited_for: Nanos::from_secs(number),
        ..waiters[0].clone()
    };
    let queue = queue_of((0..2_000).map(waiter).collect(), &limiter);

    let now = QueueTime::default();
    let last = consumer(1_999);
    let allocated = allocation_counter::measure(|| {
        assert_eq!(queue.consumers(&name, now).nth(7).unwrap().oldest, Nanos::from_secs(7));
        assert_eq!(queue.consumer(&name, &last, now).unwrap().oldest, Nanos::from_secs(1_999));
    });
    assert_eq!(allocated.bytes_total, 0);
}

#[test]
fn a_request_that_waits_alone_at_its_resource_takes_little_memory() {
    let resources = 200;
    let (mut limiter, waiters) = one_request_each(resources, &once_a_day());
    use_up(&mut limiter, &waiters);

    let mut queue = WaitingQueue::default();
    let allocated = allocation_counter::measure(|| {
        queue = queue_of(waiters.clone(), &limiter);
        assert!(
            queue.dequeue(&limiter, QueueTime::default(), &|_| true, &|_| None, GRANTS_PER_ROUND).is_empty()
        );
    });
    assert!(!queue.has_pending_checks(), "each request must have reached its line");
    let bytes_each = allocated.bytes_current / resources as i64;
    assert!(bytes_each < 3_000, "{bytes_each} bytes");
}

#[test]
fn resources_that_are_due_at_once_are_woken_over_several_rounds() {
    let resources = RESOURCES_PER_ROUND + 10;
    let once_a_second = LimitKind::TokenBucket(TokenBucket::new(1, 1, Nanos::from_secs(1)));
    let (mut limiter, waiters) = one_request_each(resources, &once_a_second);
    use_up(&mut limiter, &waiters);
    let mut queue = queue_of(waiters, &limiter);
    while queue.has_pending_checks() {
        queue.dequeue(&limiter, QueueTime::default(), &|_| true, &|_| None, GRANTS_PER_ROUND);
    }

    let later = QueueTime::default().after(Nanos::from_secs(5));
    queue.time_out(&limiter, later);
    assert_eq!(queue.ready.len(), RESOURCES_PER_ROUND);
    assert_eq!(queue.next_wake(), Some(later.monotonic));
    queue.time_out(&limiter, later);
    assert_eq!(queue.ready.len(), resources);
}
