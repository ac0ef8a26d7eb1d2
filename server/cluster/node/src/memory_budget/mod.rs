//! One bound on the memory of a node's calls in progress, over gRPC, Connect and HTTP.
//!
//! A call holds a [`Reservation`] from its first poll until its response is sent. The reservation follows the
//! memory that the call may need next: the bytes that have arrived, then the memory to decode them, then its
//! requests, and at last its response. A call that cannot grow its reservation fails with `OVERLOADED`,
//! before it has had any effect. Idle streams reserve nothing, and neither do requests with a `max_wait` once
//! they are decoded, because the queue has its own bounds.
//!
//! The budget has two *rooms*: one for permit requests, and one for all other calls, so that a flood of
//! requests cannot keep out the releases that free their slots. A client that stalls loses its reservations
//! when a room runs short ([`slow_clients`]).

mod slow_clients;

#[cfg(test)]
mod tests;

use std::{
    iter, mem,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use prometheus_client::metrics::{counter::Counter, gauge::Gauge};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tollgate_limiter::TokenId;
use tollgate_replica::handle::OVERLOADED_RETRY_AFTER;

pub use self::slow_clients::IncompleteMessage;
use crate::metrics::{Metrics, RoomLabels};

/// The memory that one call needs with a short message, including its HTTP/2 stream and its task. A permit
/// request in a batch or a stream needs less, but counts the same, because it takes as much of the leader's
/// time.
pub const CALL_BYTES: usize = 10 << 10;

/// The memory for each byte of a message that is still arriving. Buffers grow by doubling.
pub const BUFFER_FACTOR: usize = 2;

/// The memory for each byte of a protobuf message: it is decoded, converted, and copied for the leader.
pub const PROTOBUF_FACTOR: usize = 8;

/// The room for permit requests, which holds 20,000 of them.
const PERMITS_BYTES: usize = 20_000 * CALL_BYTES;

/// The room for all other calls.
const OTHERS_BYTES: usize = 180 << 20;

/// Messages that are still arriving may overfill a room by this much. A full node can then read a batch, and
/// refuse each of its requests in its own result. It also refuses a single call only at its end: h2 takes
/// data for a finished call for a flood, and closes the connection after some thousand such frames.
const HEADROOM_BYTES: usize = 24 << 20;

/// A token may hold this many times what it leaves free. So one token gets three quarters of a room, and the
/// next three quarters of the rest, as in [`tollgate_runtime::fair_semaphore`].
const TOKEN_SHARE_FACTOR: usize = 3;

/// The reservations of tokens are counted in a table of this size, which needs no lock. Ids are consecutive,
/// so two tokens share a counter only if this many were created between them.
const TOKEN_COUNTERS: usize = 16_384;

/// How often a stream that waits for room looks again.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_nanos(OVERLOADED_RETRY_AFTER.0);

/// How often the node looks whether it has refused other calls than permit requests.
const REFUSALS_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The kind of call for which memory is reserved. It decides the room, and how full it may get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Permit requests.
    Permits,
    /// The message or the response of `AcquirePermits`, or the responses of a stream.
    Batch,
    /// The requests of a stream, in which releases travel too. They wait for room instead of failing, so they
    /// leave a quarter of it to single calls.
    Stream,
    /// Any other call.
    Other,
}

impl Purpose {
    /// The purpose of a request to a gRPC method or an HTTP route.
    pub fn of_path(path: &str) -> Purpose {
        match path {
            "/tollgate.v1.PermitService/AcquirePermit" | "/v1/permits" => Purpose::Permits,
            "/tollgate.v1.PermitService/AcquirePermits" => Purpose::Batch,
            "/tollgate.v1.PermitService/StreamPermits" => Purpose::Stream,
            _ if path.starts_with("/grpc.reflection.") => Purpose::Stream,
            _ => Purpose::Other,
        }
    }

    /// The most bytes that the room may hold once a call for this purpose is admitted.
    fn limit(self) -> usize {
        match self {
            Purpose::Permits => PERMITS_BYTES,
            Purpose::Batch => PERMITS_BYTES + HEADROOM_BYTES,
            Purpose::Stream => OTHERS_BYTES / 4 * 3,
            Purpose::Other => OTHERS_BYTES,
        }
    }

    /// The most bytes that the room may hold while a message for this purpose arrives.
    fn arrival_limit(self) -> usize {
        match self {
            Purpose::Permits | Purpose::Other => self.limit() + HEADROOM_BYTES,
            Purpose::Batch | Purpose::Stream => self.limit(),
        }
    }
}

/// The memory that a node's calls in progress may take.
pub struct MemoryBudget {
    permits: Room,
    others: Room,
}

struct Room {
    /// The sum of all reservations in bytes. The metric itself is the counter.
    reserved: Gauge,
    reserved_by_token: Box<[AtomicUsize]>,
    refusals: Counter,
}

impl MemoryBudget {
    /// Creates a budget of which nothing is reserved.
    pub fn new(metrics: &Metrics) -> Arc<MemoryBudget> {
        let room = |room| Room {
            reserved: metrics.call_memory_bytes.get_or_create(&RoomLabels { room }).clone(),
            reserved_by_token: iter::repeat_with(AtomicUsize::default).take(TOKEN_COUNTERS).collect(),
            refusals: metrics.call_memory_refusals.get_or_create(&RoomLabels { room }).clone(),
        };
        Arc::new(MemoryBudget { permits: room("permits"), others: room("others") })
    }

    /// Creates an empty reservation. With a `token`, it also counts against that token's share.
    pub fn reservation(self: &Arc<Self>, purpose: Purpose, token: Option<TokenId>) -> Reservation {
        Reservation { budget: self.clone(), purpose, token, bytes: 0 }
    }

    /// Returns a value that follows `lag`, and is also true while the room for heartbeats refuses calls. In
    /// both cases, a live worker can seem silent.
    pub fn add_refusals_to(&self, mut lag: watch::Receiver<bool>) -> watch::Receiver<bool> {
        let (sender, receiver) = watch::channel(false);
        let refusals = self.others.refusals.clone();
        let mut seen = refusals.get();
        tokio::spawn(async move {
            while !matches!(timeout(REFUSALS_CHECK_INTERVAL, lag.changed()).await, Ok(Err(_))) {
                let has_refused = mem::replace(&mut seen, refusals.get()) < seen;
                if sender.send(has_refused || *lag.borrow_and_update()).is_err() {
                    break;
                }
            }
        });
        receiver
    }

    fn room(&self, purpose: Purpose) -> &Room {
        match purpose {
            Purpose::Permits | Purpose::Batch => &self.permits,
            Purpose::Stream | Purpose::Other => &self.others,
        }
    }
}

impl Room {
    fn reserved(&self) -> usize {
        self.reserved.get() as usize
    }

    fn reserved_by(&self, token: TokenId) -> &AtomicUsize {
        &self.reserved_by_token[token.0 as usize % TOKEN_COUNTERS]
    }
}

/// A part of the budget. Dropping it gives the part back.
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    purpose: Purpose,
    token: Option<TokenId>,
    bytes: usize,
}

impl Reservation {
    /// Changes the reservation to `bytes`. If there is no room, counts a refusal and returns `false`.
    #[must_use]
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        self.try_resize_within(bytes, self.purpose.limit())
    }

    /// Like [`Reservation::try_resize`], for a message that is still arriving.
    #[must_use]
    pub fn try_buffer(&mut self, bytes: usize) -> bool {
        bytes <= self.bytes || self.try_resize_within(bytes, self.purpose.arrival_limit())
    }

    fn try_resize_within(&mut self, bytes: usize, limit: usize) -> bool {
        let fits = bytes == 0 || self.fits(bytes, limit);
        if fits {
            self.resize(bytes);
        } else {
            self.budget.room(self.purpose).refusals.inc();
        }
        fits
    }

    /// Changes the reservation to `bytes`, as soon as there is room.
    pub async fn resize_when_free(&mut self, bytes: usize) {
        while self.must_wait_for(bytes) {
            sleep(ROOM_CHECK_INTERVAL).await;
        }
        self.resize(bytes);
    }

    /// Changes the reservation to `bytes`, even if the room overflows. Use it to shrink, and for memory that
    /// is already in use, such as a response.
    pub fn resize(&mut self, bytes: usize) {
        if bytes == self.bytes {
            return;
        }
        let room = self.budget.room(self.purpose);
        let growth = bytes.wrapping_sub(self.bytes);
        // Both additions wrap around, which subtracts if the reservation shrinks.
        room.reserved.inc_by(growth as isize as i64);
        if let Some(token) = self.token {
            room.reserved_by(token).fetch_add(growth, Relaxed);
        }
        self.bytes = bytes;
    }

    /// The kind of call for which the memory is reserved.
    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// Adds `bytes` to the reservation, even if the room overflows.
    pub fn grow_by(&mut self, bytes: usize) {
        self.resize(self.bytes + bytes);
    }

    /// Gives back `bytes` of the reservation.
    pub fn shrink_by(&mut self, bytes: usize) {
        self.resize(self.bytes.saturating_sub(bytes));
    }

    /// Creates an empty reservation with the same purpose and token.
    pub fn another(&self) -> Reservation {
        self.budget.reservation(self.purpose, self.token)
    }

    fn must_wait_for(&self, bytes: usize) -> bool {
        bytes > self.bytes && !self.fits(bytes, self.purpose.limit())
    }

    /// Whether the room stays within `limit` if the reservation becomes `bytes`. Threads that ask at the same
    /// moment can each take the last of the room, which overfills it by one message for each thread at most.
    fn fits(&self, bytes: usize, limit: usize) -> bool {
        let room = self.budget.room(self.purpose);
        let Some(left_free) = limit.checked_sub(room.reserved() - self.bytes + bytes) else { return false };
        let Some(token) = self.token else { return true };
        room.reserved_by(token).load(Relaxed) - self.bytes + bytes <= TOKEN_SHARE_FACTOR * left_free
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}
