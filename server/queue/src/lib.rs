//! Tollgate's waiting queue: which of the waiting requests gets the next permit.
//!
//! The leader owns one queue. Like the limiter, it is pure and synchronous: it has no clock, I/O, randomness
//! or async. Time is an argument, the [`QueueTime`]. The queue is not replicated: a new leader begins with an
//! empty one, and the requests that waited enter again and state how long they have waited.
//!
//! # The rules
//!
//! **Lines.** A request that cannot be granted waits in the line of what blocks it: the limit that binds
//! ([`Line::Limit`]: its counter for this scope value, or a budget's share of that counter), a gate
//! ([`Line::Gate`]: a pause, a key out of use, opening hours), the rationed permits that are granted while
//! the vendor is unwell, or refuses calls like this one ([`Line::Ration`]), or a call that another request makes
//! for it ([`Line::Call`]). A request that pins no key waits in the line for any key, unless the vendor
//! refuses it with one of them: then it waits with the refused calls, and keeps nobody from that key.
//!
//! **No overtaking.** A request passes a line only if nobody with precedence waits there. It is granted when
//! the limiter has room for it and nobody with precedence waits in a line of any limit that it debits;
//! otherwise it waits in that line as well. So a newcomer does not overtake, a small request does not starve
//! a large one that came first, and requests blocked by a limit on searches do not block requests that do not
//! search.
//!
//! **Order in a line**: priority; then fair shares between consumers, by weight and by what each takes of
//! that limit (`fair.rs`); then arrival. A consumer is charged at every line that its request passes, not
//! only at the one where the request waited, so shares stay fair where different limits bind in turn.
//!
//! **Ageing** prevents starvation. Of the requests in a line that have waited for
//! [`Queueing::ageing`](tollgate_limiter::Queueing), the oldest gets every fourth permit that passes there,
//! whatever its priority: with k older ones it is granted within 4·(k + 1) permits. It also has precedence in
//! the other lines that it passes. If another limit blocks it at that moment, it keeps its place in both
//! lines, provided that the other limit frees within a second, or within the time that the request has waited
//! in the first line. So two limits that are never free together do not starve it. A request that has not
//! aged keeps its places in the same way, but only from requests of lower priority. At most one request per
//! resource keeps places like this.
//!
//! **Flows.** Requests of one consumer and priority that draw on the same counters form a flow: they wait
//! behind one another, and only the first of them stands in a line (`flow.rs`). Every event costs O(log n) in
//! the number of waiters, except a change of the definition, after which all flows are formed anew.
//!
//! **Wake-ups.** Only the next request of a line is checked against the limiter, and only when something may
//! have changed for it:
//!
//! * What blocks it frees by itself, at the exact time that the limiter returned.
//! * Something is given back ([`WaitingQueue::freed`]).
//! * Another request becomes the next one.
//! * An operator gives an order, or the definition changes ([`WaitingQueue::touched`]).
//!
//! A request that becomes the first of its flow is checked wherever it stands. Sometimes time alone lets a
//! request pass that gave way to others: it takes any key and would now get a different one, or a ration
//! ends. Such a request is checked again after 100 ms at the latest. Lines that are due together are checked
//! by the priority and arrival of their next requests. The work done in one go is bounded.
//!
//! **Rehearsal.** The queue carries out its choices on a copy of the resource, so it proposes exactly the
//! requests that will be granted (`turns.rs`). While a proposal for the resource is not applied yet, nothing
//! else is proposed for it, except where time that passes unused is lost: slots are given on, and a leaky bucket
//! grants as of the moments when turns came ([`WaitingQueue::catch_up`]). There the copy contains what is proposed.
//!
//! **Coalesced calls.** Requests with the same coalesce key are granted like any others. Once one of them has
//! the permit, the others wait in the line of its call. When the call ends, all requests with its key are
//! checked, wherever they stand. If there is a result, they all get it ahead of everybody else, because they
//! debit nothing; otherwise the first of them is granted when the limits allow it.
//!
//! **Requests that can never fit**, because a vendor reported a lower limit and ours was tightened, do not
//! wait: they are denied at once, since only an operator can help.
//!
//! **Patience.** A request without patience takes part in one turn and is answered then. When the patience of
//! any other request ends, its answer is what the limiter says at that moment; or, if there is room but
//! others have precedence, [`DenialReason::OthersWait`](tollgate_limiter::DenialReason). Leaving the queue
//! gains and costs nothing.
//!
//! **Alternatives.** A request stands in a line of each of its resources, and leaves the others when one of
//! them grants it.
//!
//! Read in this order: `waiter.rs` (the types), `queue.rs` (entering, leaving, waking), `turns.rs` (choosing
//! whom to propose), `resource_queue.rs` (the queue of one resource), `flow.rs`, `lines.rs` (which line is
//! checked when), `line.rs` (who is next in a line), `fair.rs`.
//!
//! [`Line::Limit`]: tollgate_limiter::Line::Limit
//! [`Line::Gate`]: tollgate_limiter::Line::Gate
//! [`Line::Ration`]: tollgate_limiter::Line::Ration
//! [`Line::Call`]: tollgate_limiter::Line::Call

#![deny(clippy::float_arithmetic)]

mod arrival;
mod fair;
mod flow;
mod line;
mod lines;
mod longest;
mod queue;
mod resource_queue;
mod turns;
mod waiter;
mod waiter_counts;
mod waiting_ahead;

#[cfg(test)]
mod properties;

pub use self::{
    queue::{MAX_WAITERS, WaitingQueue},
    waiter::{
        Bound, ConsumerWaiting, Full, PriorityWaiting, QueueTime, Turn, Waiter, WaiterId, Waiting,
        WaitingByPriority,
    },
};
