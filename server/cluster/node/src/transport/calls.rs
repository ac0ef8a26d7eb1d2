//! The follower's side of the `Forward` stream: client calls that are open at another node, many on one
//! stream.
//!
//! Every forwarded call ends in exactly one of three ways. It gets its reply. Or the connection or the leader
//! is lost (`OutcomeUnknown`). Or the client cancels the call: this node then forwards the cancellation, and
//! gives back a grant that arrives afterwards.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::mpsc};
use tollgate_limiter::{Command, PermitId};
use tollgate_proto::peer::v1::{
    ForwardBatch, ForwardReply, ForwardedCall, ForwardedOutcome, forwarded_outcome::Result as Outcome,
};
use tollgate_replica::{
    call::{Call, CallNumber, ReplicaError},
    handle::OVERLOADED_RETRY_AFTER,
    queue_slots::{KEPT_FOR_OTHER_CALLS, QueueSlots},
    replies::{CancellationHandler, Delivery, Replies, ReplyResult, ReplySender, replies},
};
use tonic::{Status, Streaming};
use tracing::warn;

use super::converse::RAFT_GROUP_ID;
use crate::open_calls::OpenCalls;

/// Capacity of the queue of calls and cancellations for one peer. When it is full, calls fail as overloaded
/// and cancellations wait.
pub const FORWARDED_QUEUED_MAX: usize = 16_384 + KEPT_FOR_OTHER_CALLS;

/// Maximum number of forwarded calls in flight to one peer. Further calls fail as overloaded.
pub const IN_FLIGHT_MAX: usize = 65_536;

/// Maximum number of permit requests that this node has forwarded to one peer and that may wait in the queue
/// there. They do not count against [`IN_FLIGHT_MAX`], so they cannot block the forwarding of releases. The
/// leader enforces this limit too.
pub const WAITING_MAX: usize = 200_000;

const OVERLOADED: ReplicaError = ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER };

/// The error for a call that was never sent. It makes the router look for the leader again, and retry.
const NOT_CONNECTED: ReplicaError = ReplicaError::NotLeader { leader: None };

/// An item that is queued for the leader.
pub enum Forwarded {
    /// A call to forward.
    Call {
        /// Identifies the call in the reply.
        id: u64,
        /// The call, encoded as CBOR.
        call: Bytes,
    },
    /// Cancels the forwarded call with this id.
    Cancel(u64),
}

/// Puts one item into a batch, and returns how many bytes it takes.
pub fn add_to_batch(batch: &mut ForwardBatch, forwarded: Forwarded) -> usize {
    batch.group_id = RAFT_GROUP_ID;
    match forwarded {
        Forwarded::Call { id, call } => {
            let length = call.len();
            batch.calls.push(ForwardedCall { id, call });
            length
        }
        Forwarded::Cancel(id) => {
            batch.cancelled.push(id);
            size_of::<u64>()
        }
    }
}

/// The calls that are open on one stream.
pub struct ForwardedCalls {
    queue: mpsc::Sender<Forwarded>,
    next_id: AtomicU64,
    // `None` once the stream has ended. Later calls are refused, because they would never get a reply.
    callers: Mutex<Option<OpenCalls<ReplySender>>>,
}

impl ForwardedCalls {
    /// Creates an empty table. Forwarded calls are sent to `queue`.
    pub fn new(queue: mpsc::Sender<Forwarded>) -> ForwardedCalls {
        ForwardedCalls {
            queue,
            next_id: AtomicU64::new(1),
            callers: Mutex::new(Some(OpenCalls::new(IN_FLIGHT_MAX, WAITING_MAX))),
        }
    }

    /// Forwards calls, in this order. Dropping the replies cancels the calls.
    pub fn forward(self: Arc<Self>, calls: Vec<Call>) -> Replies {
        let mut queue_slots = match QueueSlots::reserve(&self.queue, &calls) {
            Ok(queue_slots) => queue_slots,
            Err(mpsc::error::TrySendError::Full(())) => return Replies::refused(calls.len(), &OVERLOADED),
            Err(mpsc::error::TrySendError::Closed(())) => {
                return Replies::refused(calls.len(), &NOT_CONNECTED);
            }
        };
        let first_id = self.next_id.fetch_add(calls.len() as u64, Ordering::Relaxed);
        // Have `CancellationHandler::cancel` below run for every call whose client stops waiting.
        let notifies_on_cancel = calls.iter().map(|_| true);
        let (replies, callers) = replies(self.clone(), first_id, notifies_on_cancel);
        let numbered_calls = (first_id..).zip(&calls);
        for ((id, call), caller) in numbered_calls.zip(callers) {
            let Some(queue_slot) = queue_slots.take(call) else {
                // The replies are held here, so this cannot fail.
                let _ = caller.send(Err(OVERLOADED));
                continue;
            };
            let may_wait = call.wait().is_some();
            if self.register(id, may_wait, caller) {
                queue_slot.send(Forwarded::Call { id, call: encode(call) });
            }
        }
        replies
    }

    /// Registers a call as in flight, or replies with an error if too many calls are in flight or the stream
    /// has ended. Returns whether it was registered.
    fn register(&self, id: u64, may_wait: bool, caller: ReplySender) -> bool {
        let error = match self.callers.lock().as_mut() {
            Some(callers) => {
                if callers.admit(may_wait) {
                    callers.insert(id, may_wait, caller);
                    return true;
                }
                OVERLOADED
            }
            None => NOT_CONNECTED,
        };
        // Sending fails only if the caller has stopped waiting.
        let _ = caller.send(Err(error));
        false
    }

    /// Passes replies to the callers as they arrive, until the stream ends. Returns the stream's error, or
    /// `None` if it ended normally.
    pub async fn receive(&self, mut replies: Streaming<ForwardReply>) -> Option<Status> {
        loop {
            match replies.message().await {
                Ok(Some(batch)) => self.deliver(&batch.outcomes),
                Ok(None) => return None,
                Err(status) => return Some(status),
            }
        }
    }

    /// Fails all calls in flight with `OutcomeUnknown`. Use it when the peer has lost leadership: it may have
    /// executed the calls, but will not reply.
    pub fn fail_all(&self) {
        let Some(callers) = self.callers.lock().as_mut().map(OpenCalls::drain) else { return };
        // Cancel the calls too: the peer may still consider itself the leader, and must not keep the requests
        // in its queue.
        fail_as_unknown(callers.inspect(|(id, _)| send_eventually(&self.queue, Forwarded::Cancel(*id))));
    }

    /// Ends the open calls as [`ForwardedCalls::fail_all`] does, because the stream has ended; no more can be
    /// forwarded.
    pub fn close(&self) {
        let Some(mut callers) = self.callers.lock().take() else { return };
        fail_as_unknown(callers.drain());
    }

    fn deliver(&self, outcomes: &[ForwardedOutcome]) {
        let mut delivery = Delivery::default();
        for outcome in outcomes {
            match (self.take_caller(outcome.id), decode(outcome)) {
                (Some(caller), reply) => delivery.push(caller, reply),
                (None, Ok(reply)) => {
                    // The client has cancelled the call, so it will never use a granted permit.
                    if let Some(permit) = reply.permit_to_give_back() {
                        self.give_back(permit);
                    }
                }
                // No caller waits for this error, and it has no permit to give back.
                (None, Err(_)) => {}
            }
        }
        delivery.send();
    }

    fn take_caller(&self, id: u64) -> Option<ReplySender> {
        self.callers.lock().as_mut()?.remove(id)
    }
}

impl CancellationHandler for ForwardedCalls {
    fn cancel(&self, id: CallNumber) {
        if self.take_caller(id).is_some() {
            send_eventually(&self.queue, Forwarded::Cancel(id));
        }
    }

    fn give_back(&self, permit: PermitId) {
        // The leader does not reply to this call, so no caller is registered for it.
        let call = Call::from(Command::GiveBack(permit));
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        send_eventually(&self.queue, Forwarded::Call { id, call: encode(&call) });
    }
}

/// Queues a cancellation or an undelivered permit for sending to the leader. Both free capacity, so they must
/// not be dropped: if the queue is full, a spawned task waits for room, ahead of new calls. Each call in
/// flight spawns at most two such tasks.
fn send_eventually(queue: &mpsc::Sender<Forwarded>, item: Forwarded) {
    // Drop the item if there is no runtime or no receiver, because the node or the connection is then
    // shutting down.
    if let Err(mpsc::error::TrySendError::Full(item)) = queue.try_send(item)
        && let Ok(runtime) = Handle::try_current()
    {
        let queue = queue.clone();
        runtime.spawn(async move { queue.send(item).await.is_ok() });
    }
}

fn fail_as_unknown(callers: impl Iterator<Item = (u64, ReplySender)>) {
    let mut delivery = Delivery::default();
    for (_, caller) in callers {
        delivery.push(caller, Err(ReplicaError::OutcomeUnknown));
    }
    delivery.send();
}

fn encode(call: &Call) -> Bytes {
    minicbor::to_vec(call).expect("encoding into memory cannot fail").into()
}

fn decode(outcome: &ForwardedOutcome) -> ReplyResult {
    let decoded = match &outcome.result {
        Some(Outcome::Reply(bytes)) => minicbor::decode(bytes).map(Ok),
        Some(Outcome::Refusal(bytes)) => minicbor::decode(bytes).map(Err),
        None => Err(minicbor::decode::Error::message("the reply is empty")),
    };
    decoded.unwrap_or_else(|error| {
        warn!(%error, "cannot decode a reply from the leader");
        Err(ReplicaError::OutcomeUnknown)
    })
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{Acquire, ResourceName};
    use tollgate_replica::call::Query;

    use super::*;

    #[tokio::test]
    async fn cancellations_and_permit_refunds_are_forwarded_even_if_the_forwarding_queue_is_full() {
        let (queue, mut queued) = mpsc::channel(2);
        let calls = Arc::new(ForwardedCalls::new(queue));
        let replies = calls.clone().forward(vec![Call::Query(Query::Cluster); 2]);
        calls.give_back(PermitId(7));
        drop((replies, calls));
        let mut batch = ForwardBatch::default();
        while let Some(forwarded) = queued.recv().await {
            add_to_batch(&mut batch, forwarded);
        }
        // Expect the two queries and the returned permit as calls. Dropping `replies` cancelled the queries,
        // which have ids 1 and 2.
        assert_eq!(batch.calls.len(), 3);
        assert_eq!(batch.cancelled, vec![1, 2]);
    }

    #[tokio::test]
    async fn other_calls_are_forwarded_while_permit_requests_fill_the_forwarding_queue() {
        let (queue, queued) = mpsc::channel(FORWARDED_QUEUED_MAX);
        let calls = Arc::new(ForwardedCalls::new(queue));
        let acquire = Call::from(Command::from(Acquire::new(ResourceName::new("crm").unwrap())));
        let forward = |call: &Call| calls.clone().forward(vec![call.clone()]);
        let _flood: Vec<_> = (0..FORWARDED_QUEUED_MAX).map(|_| forward(&acquire)).collect();
        assert_eq!(forward(&acquire).single_reply().await, Err(OVERLOADED));

        let before = queued.len();
        let _query = forward(&Call::Query(Query::Cluster));
        assert_eq!(queued.len(), before + 1);
    }

    #[tokio::test]
    async fn a_forwarded_call_that_fails_locally_is_cancelled_at_the_peer() {
        let (queue, mut queued) = mpsc::channel(2);
        let calls = Arc::new(ForwardedCalls::new(queue));
        let replies = calls.clone().forward(vec![Call::Query(Query::Cluster)]);
        calls.fail_all();
        assert_eq!(replies.single_reply().await, Err(ReplicaError::OutcomeUnknown));
        assert!(matches!(queued.try_recv(), Ok(Forwarded::Call { .. })));
        assert!(matches!(queued.try_recv(), Ok(Forwarded::Cancel(1))));
    }
}
