//! The connection to one peer, with reconnects: one HTTP/2 connection, on it one stream of Raft messages and
//! one of forwarded calls, both long-lived. When either ends, both are closed.

use std::{fs::File, path::Path, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use raft::eraftpb::Message;
use tokio::{
    sync::{Notify, mpsc},
    time::{sleep, timeout},
};
use tollgate_limiter::PermitId;
use tollgate_proto::peer::v1::{ForwardReply, PeerAck, peer_service_client::PeerServiceClient};
use tollgate_replica::{
    call::{Call, ReplicaError},
    handle::PeerEvent,
    handshake::{Addressee, Introduction},
    members::NodeId,
    replies::{CancellationHandler, Replies},
};
use tonic::{Request, Status, Streaming, transport::Channel};
use tracing::{debug, info, warn};

use super::{
    MESSAGE_BYTES_MAX,
    batch::batches,
    calls::{self, FORWARDED_QUEUED_MAX, ForwardedCalls},
    converse::{self, Outgoing},
    dial::{LinkError, with_handshake_timeout},
    handshake::{is_from_another_node, read_introduction, write_addressee, write_searched_address},
    search::Location,
    shared::TransportState,
    snapshot,
};

/// Capacity of the message queue for one peer. Further messages are dropped, and Raft resends them.
const MESSAGES_QUEUED_MAX: usize = 4_096;

/// The pause before the first reconnect; it is doubled with each failure.
const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// The longest pause between attempts to reconnect. If a peer comes back, this node reconnects within this
/// time, or at once if the peer connects first.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The pause before each round of the search for a peer that has moved.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// The connection to one peer.
pub struct Link {
    peer: NodeId,
    location: Mutex<Location>,
    // `None` while there is no connection: messages that are sent then are dropped, so that they do not pile
    // up.
    connection: Mutex<Option<Connection>>,
    backoff_skipped: Notify,
}

/// The sending side of an established connection.
#[derive(Clone)]
struct Connection {
    client: PeerServiceClient<Channel>,
    messages: mpsc::Sender<Outgoing>,
    calls: Arc<ForwardedCalls>,
}

impl Link {
    /// Creates a disconnected link. Run [`Link::keep_connected`] to connect it.
    pub fn new(peer: NodeId, address: String) -> Link {
        let location = Mutex::new(Location::new(address));
        Link { peer, location, connection: Mutex::new(None), backoff_skipped: Notify::new() }
    }

    /// Where the peer is.
    pub(super) fn location(&self) -> Location {
        self.location.lock().clone()
    }

    /// Returns whether the link can stay when the member list has the peer at `address`. If the peer was
    /// found there, that becomes the recorded address. The connection stays open, because it may carry the
    /// very call that updates the address.
    pub fn adopt_address(&self, address: &str) -> bool {
        let mut location = self.location.lock();
        if location.found.as_ref().is_some_and(|found| found.eq_ignore_ascii_case(address)) {
            *location = Location::new(address.to_owned());
        }
        location.recorded == address
    }

    /// Reconnects at once, because the peer has just connected to this node and so can be reached.
    pub fn skip_backoff(&self) {
        self.backoff_skipped.notify_one();
    }

    /// Queues a Raft message or a periodic status report for the peer. Drops it if there is no connection or
    /// the queue is full.
    pub fn send(&self, outgoing: Outgoing) {
        if let Some(connection) = self.connection.lock().as_ref() {
            let _ = connection.messages.try_send(outgoing);
        }
    }

    /// Forwards calls to the peer. Refuses all of them if there is no connection.
    pub fn forward(&self, calls: Vec<Call>) -> Replies {
        let forwarder = self.connection.lock().as_ref().map(|connection| connection.calls.clone());
        match forwarder {
            Some(forwarder) => forwarder.forward(calls),
            None => Replies::refused(calls.len(), &ReplicaError::NotLeader { leader: None }),
        }
    }

    /// Gives an undelivered permit back to this link's peer, which must be the leader. Returns false if there
    /// is no connection.
    pub fn give_back(&self, permit: PermitId) -> bool {
        let connection = self.connection.lock();
        let Some(connection) = connection.as_ref() else { return false };
        connection.calls.give_back(permit);
        true
    }

    /// Fails all calls that were forwarded to the peer and have no reply yet, with `OutcomeUnknown`. Call it
    /// when the peer has lost leadership.
    pub fn fail_open_calls(&self) {
        if let Some(connection) = self.connection.lock().as_ref() {
            connection.calls.fail_all();
        }
    }

    /// Sends a snapshot, and waits until the peer has it.
    pub async fn send_snapshot(
        &self,
        shared: &TransportState,
        message: &Message,
        path: &Path,
    ) -> Result<(), String> {
        let connection = self.connection.lock().clone().ok_or("there is no connection")?;
        // Open the file now. An open file stays readable even if the next snapshot replaces it.
        let file = File::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
        let chunks = snapshot::chunks(message, file).map_err(|error| error.to_string())?;
        let mut client = connection.client;
        let received = client.install_snapshot(self.request(shared, chunks)).await;
        received.map(|_| ()).map_err(|status| status.message().to_owned())
    }

    /// Connects, and reconnects until this future is dropped with the link.
    pub async fn keep_connected(self: Arc<Self>, shared: Arc<TransportState>) {
        let mut backoff = BACKOFF_MIN;
        loop {
            // The search runs beside the attempts at the recorded address, so that it cannot delay them.
            let (connection, streams) = tokio::select! {
                biased;
                connected = self.connect_at_recorded_address(&shared, backoff) => connected,
                connected = self.search(&shared) => connected,
            };
            self.run_connection(&shared, connection, streams).await;
            backoff = self.back_off(&shared, BACKOFF_MIN).await;
        }
    }

    /// Tries the recorded address until the peer responds there.
    async fn connect_at_recorded_address(
        &self,
        shared: &TransportState,
        mut backoff: Duration,
    ) -> (Connection, Streams) {
        let address = self.location().recorded;
        let mut last_warning = None;
        loop {
            let attempt = self.connect(shared, Target::Recorded(&address)).await;
            self.location.lock().is_displaced =
                matches!(&attempt, Err(LinkError::Refused(refusal)) if is_from_another_node(refusal));
            let lost = match attempt {
                Ok(connected) => return connected,
                Err(lost) => lost,
            };
            self.log_failure_to_connect(&address, &lost, &mut last_warning);
            shared.connectivity.record_failure(self.peer, &address, &lost);
            shared.check_for_rejection(&address, &lost);
            backoff = self.back_off(shared, backoff).await;
        }
    }

    /// Tries [other addresses](super::search) until the peer responds at one of them. Any node may be at such
    /// an address, so a failure there says nothing about the peer, and a refusal nothing about this node.
    async fn search(&self, shared: &TransportState) -> (Connection, Streams) {
        loop {
            sleep(SEARCH_PAUSE).await;
            let mut attempts = FuturesUnordered::new();
            for address in shared.addresses_to_search(self.peer) {
                attempts
                    .push(async move { (self.connect(shared, Target::Searched(&address)).await, address) });
            }
            while let Some((attempt, address)) = attempts.next().await {
                match attempt {
                    Ok(connected) => {
                        warn!(
                            peer = self.peer,
                            address,
                            recorded = self.location().recorded,
                            "a member is found at another address: run `tollgate cluster update` for it"
                        );
                        self.location.lock().found = Some(address);
                        return connected;
                    }
                    Err(lost) => debug!(peer = self.peer, address, %lost, "not found at this address"),
                }
            }
        }
    }

    /// Reports the peer as unreachable, and pauses for at most `backoff`. Returns the next backoff.
    async fn back_off(&self, shared: &TransportState, backoff: Duration) -> Duration {
        shared.replica.deliver(PeerEvent::Unreachable(self.peer));
        // Jitter, so that two nodes that started at the same time do not stay in step.
        let pause = backoff.mul_f64(rand::random_range(0.5..1.0));
        // Both outcomes end the pause: the timeout, and a call to `skip_backoff`.
        let _ = timeout(pause, self.backoff_skipped.notified()).await;
        (backoff * 2).min(BACKOFF_MAX)
    }

    /// Warns of the first failure in an outage, and whenever the reason changes. Logs a repeated reason only
    /// at debug level.
    fn log_failure_to_connect(&self, address: &str, lost: &LinkError, last_warning: &mut Option<String>) {
        let reason = lost.to_string();
        if last_warning.as_ref() != Some(&reason) {
            *last_warning = Some(reason);
            warn!(peer = self.peer, address, %lost, "cannot connect; trying again");
        } else {
            debug!(peer = self.peer, address, %lost, "still cannot connect");
        }
    }

    /// Makes the connection available to senders, and receives replies until either stream ends.
    async fn run_connection(&self, shared: &TransportState, connection: Connection, streams: Streams) {
        let connection_guard = ConnectionGuard { link: self, calls: connection.calls.clone() };
        let Location { recorded, found, .. } = self.location();
        let _found_guard = found.as_ref().map(|address| shared.connectivity.track_found(self.peer, address));
        *self.connection.lock() = Some(connection);
        shared.connectivity.record_connected(self.peer);
        shared.withdraw_rejection(&recorded);
        let address = found.unwrap_or(recorded);
        info!(peer = self.peer, address, version = streams.peer.version, "connected");

        let Streams { acks, replies, .. } = streams;
        let ended = tokio::select! {
            ended = wait_for_stream_end(acks) => ended,
            ended = connection_guard.calls.receive(replies) => ended,
        };
        info!(peer = self.peer, address, lost = %LinkError::Ended(ended), "disconnected");
    }

    /// Opens the connection and its two streams, and checks that the expected peer has responded.
    async fn connect(
        &self,
        shared: &TransportState,
        target: Target<'_>,
    ) -> Result<(Connection, Streams), LinkError> {
        let (Target::Recorded(address) | Target::Searched(address)) = target;
        let channel = shared.dialer.open(self.peer, address).await?;
        let mut client = PeerServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);

        // Open the stream of Raft messages. Its response headers say who the peer is.
        let (messages, queued) = mpsc::channel(MESSAGES_QUEUED_MAX);
        let mut conversation = self.request(shared, batches(queued, converse::add_to_batch));
        if let Target::Searched(address) = target {
            write_searched_address(address, conversation.metadata_mut());
        }
        let acks =
            with_handshake_timeout(client.converse(conversation)).await?.map_err(LinkError::Refused)?;
        let peer = read_introduction(acks.metadata()).map_err(LinkError::Refused)?;
        shared.verify_outbound(self.peer, &peer).map_err(LinkError::IdentityMismatch)?;

        // Open the stream of forwarded calls.
        let (forwarded, queued) = mpsc::channel(FORWARDED_QUEUED_MAX);
        let forwarding = self.request(shared, batches(queued, calls::add_to_batch));
        let replies =
            with_handshake_timeout(client.forward(forwarding)).await?.map_err(LinkError::Refused)?;

        let calls = Arc::new(ForwardedCalls::new(forwarded));
        let streams = Streams { peer, acks: acks.into_inner(), replies: replies.into_inner() };
        Ok((Connection { client, messages, calls }, streams))
    }

    /// Builds a request with the handshake metadata: the identities of this node and of the expected peer.
    fn request<T>(&self, shared: &TransportState, body: T) -> Request<T> {
        let mut request = Request::new(body);
        shared.write_own_introduction(request.metadata_mut());
        let addressee = Addressee { node: self.peer, incarnation: shared.incarnation_of(self.peer) };
        write_addressee(addressee, request.metadata_mut());
        request
    }
}

/// The address of an attempt to connect.
#[derive(Clone, Copy)]
enum Target<'a> {
    Recorded(&'a str),
    Searched(&'a str),
}

/// The identity that the peer stated in the handshake, and the response streams that it sends on the
/// connection.
struct Streams {
    peer: Introduction,
    acks: Streaming<PeerAck>,
    replies: Streaming<ForwardReply>,
}

/// When dropped, marks the link as disconnected and fails its open calls. So however the link's task ends, no
/// caller is left waiting for a reply that cannot come.
struct ConnectionGuard<'a> {
    link: &'a Link,
    calls: Arc<ForwardedCalls>,
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        *self.link.connection.lock() = None;
        self.link.location.lock().found = None;
        self.calls.close();
    }
}

/// Waits until the peer ends the stream. Returns the stream's error, or `None` if it ended normally.
async fn wait_for_stream_end(mut acks: Streaming<PeerAck>) -> Option<Status> {
    loop {
        match acks.message().await {
            Ok(Some(PeerAck {})) => {}
            Ok(None) => return None,
            Err(status) => return Some(status),
        }
    }
}
