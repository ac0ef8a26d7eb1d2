//! Tollgate's waiting queue, which decides which waiting request gets the next permit.
//!
//! The leader owns one queue. Like the limiter, it is pure and synchronous: it has no clock, I/O, randomness
//! or async. Time is an argument, the [`QueueTime`]. The queue is not replicated: a new leader begins with an
//! empty queue, and the waiting requests enter it again with the time that they have already waited.
//!
//! For example, a limit on searches is used up, so new searches wait in that limit's *line*, while other
//! requests are still granted. When the limit has room again, the queue picks the line's next search, and the
//! leader proposes its grant to the log.
//!
//! # Where a request waits
//!
//! **Lines.** A request that cannot be granted waits in the line of the obstacle that blocks it:
//!
//! * [`WaitLine::Limit`]: the exhausted counter of a limit, or a budget's share of that counter.
//! * [`WaitLine::Gate`]: a pause, an inactive key, or a budget's opening hours.
//! * [`WaitLine::Throttled`]: throttling, while the vendor is unhealthy or refuses similar calls.
//! * [`WaitLine::Call`]: an identical call that another request is making, and whose result it will share (a
//!   coalesced call).
//! * [`WaitLine::Retry`]: an earlier attempt of the same call, which still holds a slot. A retry also waits
//!   here while its endpoint is paused, so that it does not block the new calls that test whether the vendor
//!   is back.
//!
//! A request that names no key waits in the line for any key. The exception is a request that the vendor
//! refuses on one of the keys: it waits with the refused calls, so that it does not block other requests from
//! that key.
//!
//! **Alternatives.** A request with alternatives waits in a line at each of its resources, and leaves all
//! lines when one resource grants it.
//!
//! **Coalesced calls.** Requests with the same coalesce key are granted like any others. Once one of them has
//! the permit, the others wait in the line of its call. When the call ends, all requests with its key are
//! checked, in whichever line they wait. If there is a result, they all get it immediately, because they
//! debit nothing. Otherwise the first of them is granted when the limits allow it.
//!
//! # Which request goes next
//!
//! **No overtaking.** A request is granted only if the limiter has room for it, and no request with
//! precedence waits for any limit that it debits. Otherwise it joins that limit's line. So a new request does
//! not overtake older ones, and small requests do not starve a large request that came first.
//!
//! **Order in a line** is by priority, then by fair shares between consumers, then by arrival. Fair shares
//! depend on each consumer's weight and its usage of the limit (`fair.rs`). A consumer is charged at every
//! limit that its request debits, not only where the request waited, so shares stay fair when different
//! limits alternate as the bottleneck.
//!
//! **Ageing** prevents starvation. A request has *aged* once it has waited for
//! [`Queueing::ageing`](tollgate_limiter::Queueing). The oldest aged request in a line gets every fourth
//! permit of that line, regardless of priority: behind k older requests, it is granted within 4·(k + 1)
//! permits. It also has precedence at the other limits that it debits.
//!
//! **Turns** keep room for urgent requests. At a window of up to a minute, a request of low priority also
//! waits until the counter has a [turn](tollgate_limiter::Passage::turn_in) for it, so that a backlog is
//! spread evenly over the window. It skips its turn if it is chosen for its age, if it is part of a batch, or
//! when its wait ends. Where higher priorities are absent, the first 60 calls need no turns.
//!
//! **Reservations** prevent starvation by two limits that never have room at the same time. Suppose a request
//! reaches the front of limit A's line, but limit B blocks it. It keeps its place in both lines if B has room
//! soon: within a second, or within the time that the request has waited for A. The places of an aged request
//! hold back all others. Those of any other request normally hold back only lower priorities. At most one
//! request per resource keeps places like this.
//!
//! # When a request is denied
//!
//! **Requests that can never fit**, because the vendor reported a lower limit and Tollgate tightened its own,
//! do not wait. They are denied at once, since only an operator can make room.
//!
//! **Timeouts.** [`Waiter::max_wait`] is a request's maximum wait. If it is zero, the request is checked once
//! and is then answered. Any other request that times out gets the limiter's current denial or, if there is
//! room but other requests have precedence, [`DenialReason::OthersWait`](tollgate_limiter::DenialReason).
//! Leaving the queue does not affect a consumer's fair share. A retry at a broken endpoint times out sooner
//! ([`RequestView::wait_max`](tollgate_limiter::RequestView::wait_max)).
//!
//! **Jobs** wait in their own framework instead. The queue remembers their places, and tells each when to
//! come back (`jobs.rs`).
//!
//! # How the queue is implemented
//!
//! **Flows.** Requests that have the same consumer and priority and use the same counters form a flow. They
//! are served in order of arrival, and only the first of them waits in a line (`flow.rs`). Every event costs
//! O(log n) in the number of waiters, except for a change of the definition, which rebuilds all flows.
//!
//! **Wake-ups.** Only the next request of a line is checked against the limiter, and only when something may
//! have changed for it:
//!
//! * Its obstacle clears with time, at the exact moment that the limiter predicted.
//! * Capacity is released or refunded ([`WaitingQueue::on_capacity_freed`]).
//! * Another request becomes the next in the line.
//! * An operator changes the resource's definition, pauses or keys ([`WaitingQueue::on_resource_changed`]).
//! * The request becomes the first of its flow. It is then checked wherever it is in its line.
//!
//! A request that yielded to others can become grantable without any event: it accepts any key and would now
//! get a different key, or throttling has ended. Such a request is checked again within 100 ms.
//!
//! Lines that are due at the same time are checked in the order of their next requests' priority and arrival.
//! The work per call is bounded.
//!
//! **Dry run.** The queue applies its choices to a copy of the resource, so it proposes exactly the requests
//! that will be granted (`dequeue.rs`). While a proposal for a resource is in flight, nothing else is
//! proposed for that resource, unless waiting would waste capacity: released slots are reassigned at once,
//! and a leaky bucket backdates grants to when they were due ([`WaitingQueue::catch_up`]). In those cases,
//! the copy includes the proposals in flight.
//!
//! Read in this order: `waiter.rs` (the types), `queue.rs` (entering, leaving, waking), `dequeue.rs`
//! (choosing the requests to propose), `resource_queue.rs` (the queue of one resource), `flow.rs`, `lines.rs`
//! (which line is checked when), `line.rs` (which request is next in a line), `fair.rs`.
//!
//! [`WaitLine::Limit`]: tollgate_limiter::WaitLine::Limit
//! [`WaitLine::Gate`]: tollgate_limiter::WaitLine::Gate
//! [`WaitLine::Throttled`]: tollgate_limiter::WaitLine::Throttled
//! [`WaitLine::Call`]: tollgate_limiter::WaitLine::Call
//! [`WaitLine::Retry`]: tollgate_limiter::WaitLine::Retry

#![deny(clippy::float_arithmetic)]

mod arrival;
mod compact;
mod dequeue;
mod fair;
mod flow;
mod jobs;
mod line;
mod lines;
mod queue;
mod resource_queue;
mod statistics;
mod urgent_use;
mod waiter;
mod waiter_counts;
mod waiting_ahead;

#[cfg(test)]
mod growth;
#[cfg(test)]
mod properties;

pub use self::{
    jobs::{JobRequest, MAX_JOBS},
    queue::{MAX_WAITERS, WaitingQueue},
    waiter::{
        BlockedGroup, Bound, ConsumerWaiting, Dequeued, Full, PriorityWaiting, QueueTime, Waiter, WaiterId,
        WaitingByPriority,
    },
};
