//! Bounds the requests that are under way over HTTP/1.1, where each takes a connection. The others wait here and cost only memory.
//!
//! Each [`Purpose`] has seats of its own, so releases and renewals never wait behind requests for permits. A request that waits in the
//! cluster's queue gives its seat up after [`POLL`] and asks again with its turn kept. So other requests get a seat, no proxy ends the
//! request for taking too long, and a silent node is noticed.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout_at},
};
use tollgate_proto::v1::AcquirePermitRequest;

use crate::{
    keyed_semaphore::{KeyedSemaphore, Ticket},
    request_kind::kind,
    transport::purpose::Purpose,
};

/// How long a node may hold one try.
pub(crate) const POLL: Duration = Duration::from_secs(10);

/// Seats for requests that wait in the cluster's queue.
pub(super) const WAITING_MAX: usize = 64;

/// Of these, for one resource and priority. Other resources and more urgent requests find room.
const PER_GROUP_MAX: usize = 24;

/// Of those, for requests that the cluster serves in order anyway.
const PER_KIND_MAX: usize = 12;

/// Seats for each of the purposes that are answered at once.
const PROMPT_MAX: usize = 32;

/// The seats of a client, for all nodes together.
pub(crate) struct Seats {
    kinds: KeyedSemaphore,
    groups: KeyedSemaphore,
    waiting: Semaphore,
    asking: Semaphore,
    returning: Semaphore,
}

/// The right to use a connection for one try.
pub(crate) struct Seat<'a> {
    _group: Option<Ticket<'a>>,
    _permit: SemaphorePermit<'a>,
}

/// One request for a permit, over all its polls.
pub(crate) struct Waiter<'a> {
    request: &'a AcquirePermitRequest,
    /// It is kept between polls, so later requests of the kind do not overtake.
    kind: Option<Ticket<'a>>,
    /// When the last try began, if it was cut to [`POLL`].
    pub(crate) polled_at: Option<Instant>,
}

impl<'a> Waiter<'a> {
    pub(crate) fn new(request: &'a AcquirePermitRequest) -> Waiter<'a> {
        Waiter { request, kind: None, polled_at: None }
    }

    /// Whether a denial only means that the node had to answer by now. One that comes early is meant.
    pub(crate) fn is_poll_over(&self) -> bool {
        self.polled_at.is_some_and(|at| at.elapsed() >= POLL / 2)
    }
}

impl Default for Seats {
    fn default() -> Seats {
        Seats {
            kinds: KeyedSemaphore::new(PER_KIND_MAX),
            groups: KeyedSemaphore::new(PER_GROUP_MAX),
            waiting: Semaphore::new(WAITING_MAX),
            asking: Semaphore::new(PROMPT_MAX),
            returning: Semaphore::new(PROMPT_MAX),
        }
    }
}

impl Seats {
    /// Waits for a seat. A request whose wait ends meanwhile is decided at once, and takes a seat for those.
    pub(crate) async fn take<'a>(
        &'a self,
        purpose: Purpose,
        waiter: Option<&mut Waiter<'a>>,
        may_wait_until: Instant,
    ) -> Seat<'a> {
        if purpose == Purpose::Wait
            && let Ok(seat) = timeout_at(may_wait_until, self.take_for_waiting(waiter)).await
        {
            return seat;
        }
        let seats = if purpose == Purpose::Return { &self.returning } else { &self.asking };
        Seat { _group: None, _permit: seats.acquire().await.expect("it is never closed") }
    }

    async fn take_for_waiting<'a>(&'a self, waiter: Option<&mut Waiter<'a>>) -> Seat<'a> {
        // Batches and plans have no resource of their own: they are one group.
        let mut group = None;
        if let Some(Waiter { request, kind: ticket, .. }) = waiter {
            ticket.get_or_insert_with(|| self.kinds.join(kind(request))).turn().await;
            group = Some((&request.resource, request.priority));
        }
        let mut group = self.groups.join(BuildHasherDefault::<DefaultHasher>::default().hash_one(group));
        group.turn().await;
        Seat { _group: Some(group), _permit: self.waiting.acquire().await.expect("it is never closed") }
    }
}
