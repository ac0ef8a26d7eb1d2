//! The boundary between async code and the replica. Calls enter through a bounded queue, and their replies
//! come back.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{SyncSender, sync_channel},
    },
    time::Duration,
};

use raft::eraftpb::Message;
use tokio::sync::{mpsc, oneshot, watch};
use tollgate_limiter::{LogVersion, Nanos, PermitId, TokenId, Tokens, WallTime};
use tollgate_monitor::Figures;
use tollgate_runtime::fair_semaphore::{FairPlace, FairSemaphore};

use super::{
    backup::StateCopy,
    call::{Call, CallNumber, OpenCall, ReplicaError},
    members::{Members, NodeId},
    queue_slots::{KEPT_FOR_OTHER_CALLS, QueueSlots},
    replies::{CancellationHandler, Replies, ReplyResult, ReplySender, replies},
};
pub use crate::replica::SyncTime;

/// The maximum number of calls queued for the replica. Further calls are rejected with an overload error.
pub const CALLS_QUEUED_MAX: usize = 16_384 + KEPT_FOR_OTHER_CALLS;

/// The maximum number of unanswered calls that carry an access token. A call that is allowed to wait for a
/// permit stops counting when the replica receives it.
///
/// One token may use at most half of this number, and its further calls get an overload error. That half is
/// less than what permit requests may use of [`CALLS_QUEUED_MAX`], so one token cannot fill the replica's
/// inbox.
const CALLS_OPEN_MAX: usize = 24_576;

/// The further places for unanswered calls that are not permit requests. A token whose requests fill its
/// share can still release its permits, and both shares together still leave room in the inbox.
const SPARE_CALLS_OPEN_MAX: usize = 6_144;

/// The maximum number of peer events queued for the replica. Further messages are dropped, and Raft resends
/// them.
pub const PEER_EVENTS_QUEUED_MAX: usize = 4_096;

/// The retry delay suggested to a caller that was rejected with an overload error.
pub const OVERLOADED_RETRY_AFTER: Nanos = Nanos::from_millis(50);

/// The maximum number of queued requests for monitoring statistics ([`Figures`]). Further requests fail.
const FIGURES_REQUESTS_MAX: usize = 8;

/// The timeout of a request for monitoring statistics ([`Figures`]). The replica responds at its next tick,
/// which normally comes far sooner.
const FIGURES_TIMEOUT: Duration = Duration::from_secs(2);

/// An event that the transport reports to the replica.
#[derive(Debug)]
pub enum PeerEvent {
    /// A decoded Raft message. The transport has checked its sender.
    Message(Box<Message>),
    /// A *beat*: a peer's periodic report of its clock, digest, health and log version.
    Beat {
        /// The peer.
        from: NodeId,
        /// The reading of the peer's wall clock.
        wall: WallTime,
        /// The peer sent the report after this time on this node's boot clock, which bounds the report's age.
        /// `None` if unknown.
        since: Option<Nanos>,
        /// The index of a log entry that the peer has applied.
        digest_index: u64,
        /// The digest of the peer's state at that entry.
        digest: u64,
        /// What the peer says about its own health.
        health: NodeHealth,
        /// The highest log version that the peer knows.
        log_version: LogVersion,
        /// Whether the peer's own settings require tokens.
        requires_tokens: bool,
    },
    /// A peer is unreachable, so Raft should probe it instead of streaming entries to it.
    Unreachable(NodeId),
    /// A peer has begun to send this node a snapshot.
    SnapshotArriving,
    /// The transfer of a snapshot to a peer has ended.
    SnapshotSent {
        /// The peer.
        to: NodeId,
        /// Whether the peer received the complete snapshot.
        delivered: bool,
    },
}

/// What a node says about its own health in each beat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeHealth {
    /// Its free disk space is below its reserve.
    pub disk_is_low: bool,
    /// A write of its log takes too long for an election.
    pub disk_is_slow: bool,
    /// It has stopped applying the log, and has not caught up since.
    pub is_stalled: bool,
    /// One of its connection threads is more than a second behind.
    pub connections_lag: bool,
    /// The speed of its disk, if it has written recently.
    pub sync_time: Option<SyncTime>,
}

/// The status of the replica for the rest of the node. Urgent changes are published at once, and others at
/// the next tick.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub id: NodeId,
    /// The leader, if known. This node counts as the leader only once it has applied the no-op of its own
    /// term.
    pub leader: Option<NodeId>,
    /// The Raft term.
    pub term: u64,
    /// The last committed log entry, as far as this node knows.
    pub commit_index: u64,
    /// The last log entry that this node has applied.
    pub applied_index: u64,
    /// Whether this node's free disk space is below its reserve. Such a node stays leader only while no other
    /// voter has space, and then rejects all writes.
    pub disk_is_low: bool,
    /// The members that have stopped applying the log. This node may be among them.
    pub stalled: Vec<NodeId>,
    /// The voters whose slow disks keep a reachable quorum from electing a leader. Empty while there is a
    /// leader.
    pub slow_disks: Vec<NodeId>,
    /// The members whose fsync has for some time taken longer than the election timeout, and far longer than
    /// the others'.
    pub lagging_disks: Vec<NodeId>,
    /// Whether this node is a Raft learner, or the membership change that makes it a voter is still in
    /// progress.
    pub is_joining: bool,
    /// Whether the node has been asked to shut down.
    pub is_shutting_down: bool,
    /// The version of the log. A call that needs a later version is rejected until all members know it.
    pub log_version: LogVersion,
    /// The members of the cluster.
    pub members: Arc<Members>,
    /// Whether the cluster has no resources and no tokens.
    pub is_empty: bool,
    /// The tokens of the cluster.
    pub tokens: Tokens,
}

impl Status {
    /// Whether this node has stopped applying the log.
    pub fn is_stalled(&self) -> bool {
        self.stalled.contains(&self.id)
    }

    /// Whether another node acknowledges changes, such as revocations of tokens, that do not reach this
    /// node's state. Without a leader, this node's state may be the best that is left.
    pub fn is_stale(&self) -> bool {
        self.is_stalled() && self.leader.is_some_and(|leader| leader != self.id)
    }
}

/// The node's interface to its replica: sends calls, passes on peer events, and reads the status.
#[derive(Clone)]
pub struct ReplicaHandle {
    sender: Arc<CallSender>,
    peer_events: mpsc::Sender<PeerEvent>,
    status: watch::Receiver<Status>,
    /// Requests monitoring statistics. Each request is the channel for its response.
    figures_requests: mpsc::Sender<SyncSender<Figures>>,
    /// Requests a copy of the state for a backup, in the same way.
    copy_requests: mpsc::Sender<oneshot::Sender<StateCopy>>,
}

/// Sends calls to the replica, and cancels them.
struct CallSender {
    calls: mpsc::Sender<(Call, OpenCall<ReplySender>)>,
    next_number: AtomicU64,
    abandoned: mpsc::UnboundedSender<Abandoned>,
    /// Limits the unanswered calls of each access token. A call holds one *place* (a semaphore permit) while
    /// it is counted.
    token_places: Arc<FairSemaphore>,
    /// The places of [`SPARE_CALLS_OPEN_MAX`].
    spare_token_places: Arc<FairSemaphore>,
}

/// A request or permit that must be cleaned up because its client has disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abandoned {
    /// A permit request that its client has cancelled. The replica removes it from the waiting queue.
    Call(CallNumber),
    /// A permit that reached no client.
    Permit(PermitId),
}

/// The driver's side of a [`ReplicaHandle`].
pub struct ReplicaInbox {
    /// Incoming calls, each with the bookkeeping that holds its reply channel.
    pub calls: mpsc::Receiver<(Call, OpenCall<ReplySender>)>,
    /// Cancelled calls and undelivered permits. The channel is unbounded, because dropping an item would leak
    /// capacity. It stays small, because each unanswered call adds at most two items.
    pub abandoned: mpsc::UnboundedReceiver<Abandoned>,
    /// Messages and reports from the transport.
    pub peer_events: mpsc::Receiver<PeerEvent>,
    /// Where the driver publishes the status.
    pub status: watch::Sender<Status>,
    /// Requests for the [`Figures`] that monitoring shows.
    pub figures_requests: mpsc::Receiver<SyncSender<Figures>>,
    /// Requests for a copy of the state.
    pub copy_requests: mpsc::Receiver<oneshot::Sender<StateCopy>>,
}

/// A new handle, and the inbox from which the driver serves it.
pub fn replica_handle() -> (ReplicaHandle, ReplicaInbox) {
    let (calls, calls_in) = mpsc::channel(CALLS_QUEUED_MAX);
    let (abandoned, abandoned_in) = mpsc::unbounded_channel();
    let (peer_events, peer_events_in) = mpsc::channel(PEER_EVENTS_QUEUED_MAX);
    let (status_out, status) = watch::channel(Status::default());
    let (figures_requests, figures_requests_in) = mpsc::channel(FIGURES_REQUESTS_MAX);
    let (copy_requests, copy_requests_in) = mpsc::channel(1);
    let sender = Arc::new(CallSender {
        calls,
        next_number: AtomicU64::new(0),
        abandoned,
        token_places: FairSemaphore::new(CALLS_OPEN_MAX),
        spare_token_places: FairSemaphore::new(SPARE_CALLS_OPEN_MAX),
    });
    (
        ReplicaHandle { sender, peer_events, status, figures_requests, copy_requests },
        ReplicaInbox {
            calls: calls_in,
            abandoned: abandoned_in,
            peer_events: peer_events_in,
            status: status_out,
            figures_requests: figures_requests_in,
            copy_requests: copy_requests_in,
        },
    )
}

impl ReplicaHandle {
    /// Queues calls for this node's replica, in order. Only the leader's replica executes them. Dropping the
    /// replies cancels the calls: they leave the queue at once, and undelivered grants are given back.
    ///
    /// The calls can belong to many clients if another node forwarded them together.
    pub fn call_batch(&self, calls: Vec<Call>) -> Replies {
        const OVERLOADED: ReplicaError = ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER };
        // A call needs a slot in the inbox. With an access token, it also needs one of that token's places
        // for unanswered calls. Each token gets places for all of its calls in this batch, or for none.
        let mut places_by_token = self.sender.token_places.take_all(calls.iter().filter_map(Call::token));
        let mut inbox_slots = match QueueSlots::reserve(&self.sender.calls, &calls) {
            Ok(inbox_slots) => inbox_slots,
            Err(mpsc::error::TrySendError::Full(())) => return Replies::refused(calls.len(), &OVERLOADED),
            Err(mpsc::error::TrySendError::Closed(())) => {
                return Replies::refused(calls.len(), &ReplicaError::ShuttingDown);
            }
        };
        let first_number = self.sender.next_number.fetch_add(calls.len() as u64, Ordering::Relaxed);
        // Notify the replica of a cancellation only for calls that may wait in the queue. Other calls are
        // decided soon, and the replica notices the cancellation when it sends the reply.
        let may_wait = calls.iter().map(|call| call.wait().is_some());
        let (replies, reply_senders) = replies(self.sender.clone(), first_number, may_wait);
        let calls_with_senders = calls.into_iter().zip(reply_senders);
        for (number, (call, reply_sender)) in (first_number..).zip(calls_with_senders) {
            let inbox_slot = inbox_slots.take(&call);
            let place = call.token().and_then(|token| {
                let place = places_by_token.get_mut(&token).and_then(Vec::pop);
                place.or_else(|| self.sender.take_spare_place(token, &call))
            });
            let (inbox_slot, reply_sender) = match (inbox_slot, place) {
                (Some(inbox_slot), Some(place)) => (inbox_slot, reply_sender.with_token_place(place)),
                (Some(inbox_slot), None) if call.token().is_none() => (inbox_slot, reply_sender),
                _ => {
                    let undelivered = reply_sender.send(Err(OVERLOADED));
                    debug_assert!(undelivered.is_none(), "the replies are held here");
                    continue;
                }
            };
            inbox_slot.send((call, OpenCall::new(number, reply_sender)));
        }
        replies
    }

    /// Queues one call at once, as [`ReplicaHandle::call_batch`] does; the future waits for the reply.
    pub fn call(&self, call: Call) -> impl Future<Output = ReplyResult> + Send + use<> {
        self.call_batch(vec![call]).single_reply()
    }

    /// Gives back a permit that reached no client. Unlike a call, this is never rejected with an overload
    /// error.
    pub fn give_back(&self, permit: PermitId) {
        self.sender.give_back(permit);
    }

    /// Passes a peer event to the replica. If the queue is full, drops the event and returns false. Raft
    /// resends lost messages.
    pub fn deliver(&self, event: PeerEvent) -> bool {
        self.peer_events.try_send(event).is_ok()
    }

    /// Passes a peer event to the replica, and waits if the queue is full. Use this for events that must not
    /// be dropped, because nothing resends them.
    pub async fn report(&self, event: PeerEvent) {
        // This fails only once the replica has ended.
        let _ = self.peer_events.send(event).await;
    }

    /// Returns the usage figures of all resources as this node knows them, whether or not it leads. Blocks
    /// until the replica's next tick, so do not call it from async code. Returns `None` if the replica has
    /// stopped, or is busy for seconds.
    pub fn figures(&self) -> Option<Figures> {
        let (reply_to, figures) = sync_channel(1);
        self.figures_requests.try_send(reply_to).ok()?;
        figures.recv_timeout(FIGURES_TIMEOUT).ok()
    }

    /// Returns a copy of this node's state, taken at the replica's next tick. Works on any node. Returns
    /// `None` if the replica has stopped.
    pub async fn copy_state(&self) -> Option<StateCopy> {
        let (reply_to, copy) = oneshot::channel();
        self.copy_requests.send(reply_to).await.ok()?;
        copy.await.ok()
    }

    /// The replica's current status, and a way to wait for changes.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }
}

impl CallSender {
    fn take_spare_place(&self, token: TokenId, call: &Call) -> Option<FairPlace> {
        if call.is_acquire() { None } else { self.spare_token_places.take(token) }
    }
}

impl CancellationHandler for CallSender {
    fn cancel(&self, number: CallNumber) {
        // This fails only once the replica has ended.
        let _ = self.abandoned.send(Abandoned::Call(number));
    }

    fn give_back(&self, permit: PermitId) {
        // This fails only once the replica has ended.
        let _ = self.abandoned.send(Abandoned::Permit(permit));
    }
}

#[cfg(test)]
mod tests;
