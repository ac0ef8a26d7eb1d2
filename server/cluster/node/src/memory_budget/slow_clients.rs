//! Keeps clients that stall from holding the budget: a request that stops halfway, or a response that is not
//! read.
//!
//! A client may be as slow as it likes while the room is at most half full, because it then harms no other
//! call. Reservations that stalled at such a time cannot add up to more than that half, so they need no
//! timer.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tollgate_net::accept::RemotePeer;
use tonic::{Status, body::Body};
use tracing::warn;

use super::{
    BUFFER_FACTOR, MemoryBudget, OTHERS_BYTES, PERMITS_BYTES, Purpose, ROOM_CHECK_INTERVAL, Reservation,
};

/// How long a request may take to arrive while its room is short. It is then refused, and can be retried.
const ARRIVAL_MAX: Duration = Duration::from_secs(2);

/// How long a client may take to read a response, or to complete a stream's message, while the room is short.
/// Its connection is then closed, because nothing else frees what the connection has buffered.
const STALL_MAX: Duration = Duration::from_secs(10);

/// The memory that an unsent response needs besides its bytes: its HTTP/2 stream and its task.
const RESPONSE_BYTES: usize = 3 << 10;

impl MemoryBudget {
    /// Runs `reading`, which reads a request. Returns `None` if that is slow while the room is short.
    pub async fn unless_stalled<T>(&self, purpose: Purpose, reading: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            // Nearly every request has arrived already, and then no timer starts.
            biased;
            read = reading => Some(read),
            () = self.until_short(purpose, ARRIVAL_MAX) => {
                self.room(purpose).refusals.inc();
                None
            }
        }
    }

    /// Checks once in every `period` whether the room is short, and returns when it is.
    async fn until_short(&self, purpose: Purpose, period: Duration) {
        sleep(period).await;
        while !self.is_short(purpose) {
            sleep(period).await;
        }
    }

    /// Whether the room is more than half full. The calls of a stream are in both rooms.
    fn is_short(&self, purpose: Purpose) -> bool {
        let permits_are_short = || self.permits.reserved() > PERMITS_BYTES / 2;
        let others_are_short = || self.others.reserved() > OTHERS_BYTES / 2;
        match purpose {
            Purpose::Permits | Purpose::Batch => permits_are_short(),
            Purpose::Stream => permits_are_short() || others_are_short(),
            Purpose::Other => others_are_short(),
        }
    }
}

/// Closes a client's connection after [`STALL_MAX`], unless it is dropped first.
type Watchdog = AbortOnDropHandle<()>;

impl Reservation {
    /// Counts every part of a response from when it is produced until the connection has sent it.
    pub fn count_response(self, body: Body, client: Option<RemotePeer>) -> Body {
        // A stream's unread responses must not take the room of other clients' releases.
        let purpose = if self.purpose == Purpose::Stream { Purpose::Batch } else { self.purpose };
        Body::new(CountedBody { body, template: self.budget.reservation(purpose, self.token), client })
    }

    /// Makes the reservation that of the response `bytes`, until the connection has sent and dropped them.
    pub fn count_unsent(mut self, bytes: Bytes, client: Option<&RemotePeer>) -> Bytes {
        self.resize(RESPONSE_BYTES + bytes.len());
        let watchdog = self.watchdog(client);
        Bytes::from_owner(BytesWith { bytes, _guard: (self, watchdog) })
    }

    /// Keeps the reservation until the last slice of `bytes` is dropped.
    pub fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(BytesWith { bytes, _guard: self })
    }

    /// Starts a watchdog, if the room is short.
    fn watchdog(&self, client: Option<&RemotePeer>) -> Option<Watchdog> {
        if !self.budget.is_short(self.purpose) {
            return None;
        }
        let client = client?.clone();
        let budget = Arc::clone(&self.budget);
        let purpose = self.purpose;
        Some(AbortOnDropHandle::new(tokio::spawn(async move {
            budget.until_short(purpose, STALL_MAX).await;
            if client.disconnect() {
                warn!(client = %client.address(), "disconnected a stalled client, because memory for calls is short");
            }
        })))
    }
}

/// Counts the part of a stream's next message that has arrived.
pub struct IncompleteMessage {
    reservation: Reservation,
    client: Option<RemotePeer>,
    watchdog: Option<Watchdog>,
}

impl IncompleteMessage {
    /// Starts with nothing received. `reservation` is empty.
    pub fn new(reservation: Reservation, client: Option<RemotePeer>) -> IncompleteMessage {
        IncompleteMessage { reservation, client, watchdog: None }
    }

    /// Waits until there is room for the `length` bytes that have arrived. Until then the stream is not read,
    /// and flow control holds back its client.
    pub async fn wait_for_room(&mut self, length: usize) {
        // Only unread responses overfill this room, and even a refusal would add to them.
        while length > 0 && self.reservation.budget.permits.reserved() > Purpose::Batch.limit() {
            sleep(ROOM_CHECK_INTERVAL).await;
        }
        self.reservation.resize_when_free(BUFFER_FACTOR * length).await;
    }

    /// Like [`IncompleteMessage::wait_for_room`], if the client still owes the rest of the message.
    pub async fn grow_to(&mut self, length: usize) {
        self.wait_for_room(length).await;
        if length > 0 && self.watchdog.is_none() {
            self.watchdog = self.reservation.watchdog(self.client.as_ref());
        }
    }

    /// Waits until there is room to decode the message, which has arrived and needs `bytes` for that.
    pub async fn make_room_to_decode(&mut self, bytes: usize) {
        // Messages that wait here hold their buffers, and could wait for each other without an end.
        if self.reservation.must_wait_for(bytes) {
            self.watchdog = self.reservation.watchdog(self.client.as_ref());
        }
        self.reservation.resize_when_free(bytes).await;
    }

    /// Ends the count of a message that has arrived whole.
    pub fn complete(&mut self) {
        self.reservation.resize(0);
        self.watchdog = None;
    }
}

struct CountedBody {
    body: Body,
    /// An empty reservation with the purpose and the token of the call.
    template: Reservation,
    client: Option<RemotePeer>,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        let counted = |bytes| self.template.another().count_unsent(bytes, self.client.as_ref());
        frame.map_ok(|frame| frame.map_data(counted))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Bytes, and a guard that lives as long as they do.
struct BytesWith<G> {
    bytes: Bytes,
    _guard: G,
}

impl<G> AsRef<[u8]> for BytesWith<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
