//! Where async stops: calls go to the replica through a bounded queue, and their replies come back.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{SyncSender, sync_channel},
    },
    time::Duration,
};

use raft::eraftpb::Message;
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
};
use tollgate_limiter::{Command, LogVersion, Nanos, PermitId, Tokens, WallTime};

use super::{
    call::{Call, CallNumber, PendingCall, ReplicaError},
    fair_semaphore::FairSemaphore,
    members::{Members, NodeId},
    replica::Figures,
    replies::{Replies, ReplyResult, ReplySender, Respondent, replies},
};

/// Calls waiting for the replica; beyond it they are refused as overload.
pub const CALLS_QUEUED_MAX: usize = 16_384;

/// Calls of the bearers of tokens that have no reply yet; those that may wait for their turn count until the replica has them. Who has half
/// of them is refused as overload: that is less than the queue holds, so that others find room in it.
const CALLS_OPEN_MAX: usize = 24_576;

/// Peer events waiting for the replica; beyond it messages are dropped, raft resends.
pub const PEER_EVENTS_QUEUED_MAX: usize = 4_096;

/// When a caller that was refused as overload may try again.
pub const OVERLOADED_RETRY_AFTER: Nanos = Nanos::from_millis(50);

/// Readers of the figures that wait for the replica; beyond it they get none.
const READERS_QUEUED_MAX: usize = 8;

/// How long a reader waits for the figures: far longer than a tick, after which the replica gives them.
const FIGURES_TIMEOUT: Duration = Duration::from_secs(2);

/// What the transport reports to the replica.
#[derive(Debug)]
pub enum PeerEvent {
    /// A decoded Raft message. The transport has checked its sender.
    Message(Box<Message>),
    /// What a peer periodically reports of itself.
    Beat {
        /// The peer.
        from: NodeId,
        /// Its wall clock.
        wall: WallTime,
        /// A reading of this node's monotonic clock from before the peer sent this; `None` if none is known.
        since: Option<Nanos>,
        /// An entry that the peer has applied.
        digest_index: u64,
        /// The digest of the peer's state at that entry.
        digest: u64,
        /// Whether the peer's disk has less room than its reserve.
        disk_is_low: bool,
        /// The highest rules that the peer knows.
        rules: LogVersion,
    },
    /// A peer cannot be reached: raft probes it instead of streaming.
    Unreachable(NodeId),
    /// How sending a snapshot to a peer ended.
    SnapshotSent {
        /// The peer.
        to: NodeId,
        /// Whether it arrived whole.
        delivered: bool,
    },
}

/// The status of the replica for the rest of the node, published after each change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub id: NodeId,
    /// The leader, if known. This node counts as the leader only once it has applied the no-op of its own term.
    pub leader: Option<NodeId>,
    /// The Raft term.
    pub term: u64,
    /// The last committed entry, as far as this node knows.
    pub commit_index: u64,
    /// The last entry that this node has applied.
    pub applied_index: u64,
    /// Whether this node's disk has less room than its reserve: it leads only while no other voter has room, and then
    /// refuses whatever has to be written.
    pub disk_is_low: bool,
    /// The rules that the log follows. Whatever needs later ones is refused until all members know them.
    pub rules: LogVersion,
    /// The members of the cluster.
    pub members: Arc<Members>,
    /// The tokens of the cluster.
    pub tokens: Tokens,
}

/// Through this the rest of the node calls its replica, passes peer events on, and reads the status.
#[derive(Clone)]
pub struct ReplicaHandle {
    sender: Arc<CallSender>,
    peer_events: mpsc::Sender<PeerEvent>,
    status: watch::Receiver<Status>,
    readers: mpsc::Sender<SyncSender<Figures>>,
}

/// Sends calls to the replica, and cancels them.
struct CallSender {
    calls: mpsc::Sender<PendingCall<ReplySender>>,
    numbers: AtomicU64,
    cancelled: mpsc::UnboundedSender<CallNumber>,
    places: Arc<FairSemaphore>,
}

/// The driver's side of a [`ReplicaHandle`].
pub struct ReplicaInbox {
    /// Calls, with where their replies go.
    pub calls: mpsc::Receiver<PendingCall<ReplySender>>,
    /// Calls that may wait in the queue, and whose caller has gone. The channel needs no bound: no call is cancelled twice.
    pub cancelled: mpsc::UnboundedReceiver<CallNumber>,
    /// Messages and reports from the transport.
    pub peer_events: mpsc::Receiver<PeerEvent>,
    /// Where the driver publishes the status.
    pub status: watch::Sender<Status>,
    /// Who wants to read the figures.
    pub readers: mpsc::Receiver<SyncSender<Figures>>,
}

/// A new handle, and the inbox from which the driver serves it.
pub fn replica_handle() -> (ReplicaHandle, ReplicaInbox) {
    let (calls, calls_in) = mpsc::channel(CALLS_QUEUED_MAX);
    let (cancelled, cancelled_in) = mpsc::unbounded_channel();
    let (peer_events, peer_events_in) = mpsc::channel(PEER_EVENTS_QUEUED_MAX);
    let (status_out, status) = watch::channel(Status::default());
    let (readers, readers_in) = mpsc::channel(READERS_QUEUED_MAX);
    let sender = Arc::new(CallSender {
        calls,
        numbers: AtomicU64::new(0),
        cancelled,
        places: FairSemaphore::new(CALLS_OPEN_MAX),
    });
    (
        ReplicaHandle { sender, peer_events, status, readers },
        ReplicaInbox {
            calls: calls_in,
            cancelled: cancelled_in,
            peer_events: peer_events_in,
            status: status_out,
            readers: readers_in,
        },
    )
}

impl ReplicaHandle {
    /// Queues calls for this node's replica, in this order. Only the leader's replica carries them out. Dropping the replies
    /// cancels the calls: they leave the queue at once, and a grant that nobody is left to receive is given back.
    ///
    /// The calls may be those of many clients, as another node has forwarded them together.
    pub fn ask(&self, calls: Vec<Call>) -> Replies {
        const OVERLOADED: ReplicaError = ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER };
        let mut places = self.sender.places.take_all(calls.iter().filter_map(Call::token));
        let slots = match self.sender.calls.try_reserve_many(calls.len()) {
            Ok(slots) => slots,
            Err(mpsc::error::TrySendError::Full(())) => return Replies::refused(calls.len(), &OVERLOADED),
            Err(mpsc::error::TrySendError::Closed(())) => {
                return Replies::refused(calls.len(), &ReplicaError::ShuttingDown);
            }
        };
        let first = self.sender.numbers.fetch_add(calls.len() as u64, Ordering::Relaxed);
        // A call that may not wait needs no cancellation: it is decided soon, and its reply finds no receiver.
        let may_wait = calls.iter().map(|call| call.wait().is_some());
        let (replies, callers) = replies(self.sender.clone(), first, may_wait);
        for (slot, ((number, call), caller)) in slots.zip((first..).zip(calls).zip(callers)) {
            let caller = match call.token() {
                None => caller,
                Some(token) => match places.get_mut(&token).and_then(Vec::pop) {
                    Some(place) => caller.in_place(place),
                    None => {
                        let undelivered = caller.send(Err(OVERLOADED));
                        debug_assert!(undelivered.is_none(), "the replies are held here");
                        continue;
                    }
                },
            };
            slot.send(PendingCall { number, call, caller });
        }
        replies
    }

    /// Queues one call at once, as [`ReplicaHandle::ask`] does; the future waits for the reply.
    pub fn call(&self, call: Call) -> impl Future<Output = ReplyResult> + Send + use<> {
        self.ask(vec![call]).only()
    }

    /// Passes a peer event to the replica. Drops it when the queue is full: raft sends its messages again.
    pub fn deliver(&self, event: PeerEvent) -> bool {
        self.peer_events.try_send(event).is_ok()
    }

    /// Passes on a peer event that nobody would send again: waits while the queue is full.
    pub async fn report(&self, event: PeerEvent) {
        // This fails only once the replica has ended.
        let _ = self.peer_events.send(event).await;
    }

    /// The figures of all resources as this node knows them, leader or not. Blocks until the replica's next tick: not for async code.
    /// `None` if the replica has ended, or is busy for seconds.
    pub fn figures(&self) -> Option<Figures> {
        let (reader, figures) = sync_channel(1);
        self.readers.try_send(reader).ok()?;
        figures.recv_timeout(FIGURES_TIMEOUT).ok()
    }

    /// The replica's current status, and a way to wait for changes.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }
}

impl Respondent for CallSender {
    fn cancel(&self, number: CallNumber) {
        // This fails only once the replica has ended.
        let _ = self.cancelled.send(number);
    }

    fn give_back(&self, permit: PermitId) {
        let call = Call::from(Command::GiveBack(permit));
        // Nobody waits for the reply, nor cancels the call.
        send_eventually(
            &self.calls,
            PendingCall { number: CallNumber::MAX, call, caller: ReplySender::nobody() },
        );
    }
}

/// Queues something that frees capacity, and so must not be dropped: now, or as soon as the queue has room, ahead of new calls. Each open
/// call causes at most one such item, which bounds them.
pub fn send_eventually<T: Send + 'static>(queue: &mpsc::Sender<T>, item: T) {
    // Without a runtime or a receiver, the node or the connection is ending.
    if let Err(mpsc::error::TrySendError::Full(item)) = queue.try_send(item)
        && let Ok(runtime) = Handle::try_current()
    {
        let queue = queue.clone();
        runtime.spawn(async move { queue.send(item).await.is_ok() });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tollgate_limiter::TokenId;

    use super::*;
    use crate::call::{Query, Wait};

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_drops_messages_but_delays_reports() {
        let (handle, mut inbox) = replica_handle();
        while handle.deliver(PeerEvent::Unreachable(2)) {}
        let report = tokio::spawn(async move {
            handle.report(PeerEvent::SnapshotSent { to: 2, delivered: false }).await;
        });
        let mut last = None;
        while let Some(event) = inbox.peer_events.recv().await {
            last = Some(event);
        }
        assert!(matches!(last, Some(PeerEvent::SnapshotSent { to: 2, delivered: false })), "{last:?}");
        report.await.unwrap();
    }

    #[tokio::test]
    async fn a_permit_is_given_back_though_the_queue_is_full() {
        let (handle, mut inbox) = replica_handle();
        let replies = handle.ask(vec![Call::Query(Query::Cluster); CALLS_QUEUED_MAX]);
        handle.sender.give_back(PermitId(7));
        drop((handle, replies));
        let mut last = None;
        while let Some(pending) = inbox.calls.recv().await {
            last = Some(pending.call);
        }
        assert_eq!(last, Some(Command::GiveBack(PermitId(7)).into()));
    }

    #[tokio::test]
    async fn who_floods_the_leader_keeps_nobody_out() {
        let (handle, mut inbox) = replica_handle();
        let of = |token| {
            let call = Call::OfToken { token: TokenId(token), call: Box::new(Call::Query(Query::Cluster)) };
            handle.ask(vec![call; 1_024])
        };
        let flood: Vec<_> = (0..CALLS_OPEN_MAX / 1_024).map(|_| of(1)).collect();
        assert_eq!(inbox.calls.len(), CALLS_OPEN_MAX / 2);
        let _other = of(2);
        assert_eq!(inbox.calls.len(), CALLS_OPEN_MAX / 2 + 1_024);
        // Places are free once their calls have a reply.
        while let Ok(pending) = inbox.calls.try_recv() {
            let _ = pending.caller.send(Err(ReplicaError::NoLeader));
        }
        drop(flood);
        let _again = of(1);
        assert_eq!(inbox.calls.len(), 1_024);
    }

    #[tokio::test]
    async fn who_floods_the_leader_with_calls_that_wait_keeps_nobody_out() {
        let (handle, inbox) = replica_handle();
        let of = |token| {
            let wait = Some(Wait { max_wait: Nanos::from_secs(30), waited_for: Nanos::ZERO });
            let call = Call::Command { command: Command::GiveBack(PermitId(1)), attempt: 1, wait };
            handle.ask(vec![Call::OfToken { token: TokenId(token), call: Box::new(call) }; 1_024])
        };
        let _flood: Vec<_> = (0..CALLS_QUEUED_MAX / 1_024).map(|_| of(1)).collect();
        let flooded = inbox.calls.len();
        let _other = of(2);
        assert_eq!((flooded, inbox.calls.len()), (CALLS_OPEN_MAX / 2, CALLS_OPEN_MAX / 2 + 1_024));
    }

    #[tokio::test]
    async fn who_floods_through_another_node_has_nobody_refused_who_calls_there() {
        let (handle, mut inbox) = replica_handle();
        let of = |token| Call::OfToken { token: TokenId(token), call: Box::new(Call::Query(Query::Cluster)) };
        let mut arrived = || std::iter::from_fn(|| inbox.calls.try_recv().ok()).collect::<Vec<_>>();
        let replies: Vec<_> = (0..CALLS_OPEN_MAX / 2).map(|_| handle.ask(vec![of(1)])).collect();
        let flood = arrived();
        assert_eq!(flood.len(), replies.len());
        let forwarded = handle.ask(vec![of(1), of(2), of(1), Call::Query(Query::Cluster)]);
        let arrived = arrived();
        let tokens: Vec<_> = arrived.iter().map(|pending| pending.call.token()).collect();
        assert_eq!(tokens, [Some(TokenId(2)), None]);
        drop(arrived);
        let replies: Vec<_> = forwarded.collect().await;
        let overloaded = Err(ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER });
        let refused = replies.iter().flatten().filter(|(_, reply)| *reply == overloaded);
        assert_eq!(refused.map(|(place, _)| *place).collect::<Vec<_>>(), [0, 2]);
    }

    #[tokio::test]
    async fn a_waiting_call_whose_caller_goes_is_cancelled_once() {
        let (handle, mut inbox) = replica_handle();
        // A call that may not wait is not cancelled: its reply finds no receiver.
        let decided = tokio::spawn({
            let handle = handle.clone();
            async move { handle.call(Call::Query(Query::Cluster)).await }
        });
        let pending = inbox.calls.recv().await.unwrap();
        decided.abort();
        assert!(decided.await.unwrap_err().is_cancelled());
        assert!(pending.caller.is_closed());

        let wait = Some(Wait { max_wait: Nanos::from_secs(1), waited_for: Nanos::ZERO });
        let waiting = |handle: ReplicaHandle| async move {
            let command = Command::GiveBack(PermitId(1));
            handle.call(Call::Command { command, attempt: 0, wait }).await
        };
        let replied = tokio::spawn(waiting(handle.clone()));
        let pending = inbox.calls.recv().await.unwrap();
        assert!(pending.caller.send(Err(ReplicaError::NoLeader)).is_none());
        assert_eq!(replied.await.unwrap(), Err(ReplicaError::NoLeader));
        let dropped = tokio::spawn(waiting(handle));
        let pending = inbox.calls.recv().await.unwrap();
        dropped.abort();
        assert!(dropped.await.unwrap_err().is_cancelled());
        assert_eq!(inbox.cancelled.recv().await, Some(pending.number));
        assert!(inbox.cancelled.try_recv().is_err());
    }
}
