//! The follower's side of the `Forward` stream: client calls that are open at another node, many on one stream.
//!
//! Every forwarded call ends in exactly one way. It gets its reply; or its connection or its leader is lost
//! (`OutcomeUnknown`); or its client cancels it, and then the other node is sent the cancellation. A grant that arrives
//! after that is given back.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tollgate_limiter::{Command, PermitId};
use tollgate_proto::peer::v1::{
    ForwardBatch, ForwardReply, ForwardedCall, ForwardedOutcome, forwarded_outcome::Result as Outcome,
};
use tollgate_replica::{
    call::{Call, CallNumber, ReplicaError},
    handle::{OVERLOADED_RETRY_AFTER, send_eventually},
    replies::{Replies, ReplyResult, ReplySender, Respondent, replies},
};
use tonic::{Status, Streaming};
use tracing::warn;

use super::converse::GROUP;

/// Calls and cancellations that are queued for the stream to one peer; beyond it calls are refused as overload, and cancellations wait.
pub const FORWARDED_QUEUED_MAX: usize = 16_384;

/// Calls open at one peer; beyond it they are refused as overload.
pub const OPEN_MAX: usize = 65_536;

/// Requests open at one peer that may wait in the queue, in addition to [`OPEN_MAX`]: requests that wait must not keep
/// releases out. The leader holds no more of them either.
pub const PARKED_MAX: usize = 200_000;

const OVERLOADED: ReplicaError = ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER };

/// The callers of the open calls.
#[derive(Default)]
struct ReplySenders {
    by_id: HashMap<u64, WaitingCaller>,
    // How many of the calls may wait in the queue.
    parked: usize,
}

struct WaitingCaller {
    caller: ReplySender,
    may_wait: bool,
}

impl ReplySenders {
    fn has_room(&self, may_wait: bool) -> bool {
        match may_wait {
            true => self.parked < PARKED_MAX,
            false => self.by_id.len() - self.parked < OPEN_MAX,
        }
    }

    fn insert(&mut self, id: u64, waiting: WaitingCaller) {
        self.parked += usize::from(waiting.may_wait);
        self.by_id.insert(id, waiting);
    }

    fn remove(&mut self, id: u64) -> Option<ReplySender> {
        let waiting = self.by_id.remove(&id)?;
        self.parked -= usize::from(waiting.may_wait);
        Some(waiting.caller)
    }
}

/// An item that is queued for the leader.
pub enum Forwarded {
    /// A call.
    Call {
        /// Identifies the call in the reply.
        id: u64,
        /// Encoded.
        call: Bytes,
    },
    /// The client has cancelled this call.
    Cancel(u64),
}

/// Puts one item into a batch, and returns how many bytes it takes.
pub fn add(batch: &mut ForwardBatch, forwarded: Forwarded) -> usize {
    batch.group_id = GROUP;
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
pub struct OpenCalls {
    queue: mpsc::Sender<Forwarded>,
    next_id: AtomicU64,
    // `None` once the stream has ended: a call that comes later is refused, since it would wait for ever.
    callers: Mutex<Option<ReplySenders>>,
}

impl OpenCalls {
    /// No open calls yet. Those that are forwarded go to `queue`.
    pub fn new(queue: mpsc::Sender<Forwarded>) -> OpenCalls {
        OpenCalls { queue, next_id: AtomicU64::new(1), callers: Mutex::new(Some(ReplySenders::default())) }
    }

    /// Forwards calls, in this order. Dropping the replies cancels the calls.
    pub fn forward(self: Arc<Self>, calls: Vec<Call>) -> Replies {
        let room = match self.queue.try_reserve_many(calls.len()) {
            Ok(room) => room,
            Err(mpsc::error::TrySendError::Full(())) => return Replies::refused(calls.len(), &OVERLOADED),
            Err(mpsc::error::TrySendError::Closed(())) => {
                return Replies::refused(calls.len(), &ReplicaError::NotLeader { leader: None });
            }
        };
        let first = self.next_id.fetch_add(calls.len() as u64, Ordering::Relaxed);
        let (replies, callers) = replies(self.clone(), first, calls.iter().map(|_| true));
        let mut refused = Vec::new();
        for (place, ((id, call), caller)) in room.zip((first..).zip(&calls).zip(callers)) {
            match self.register(id, WaitingCaller { caller, may_wait: call.wait().is_some() }) {
                Ok(()) => place.send(Forwarded::Call { id, call: encode(call) }),
                Err(refusal) => refused.push(refusal),
            }
        }
        for (caller, refusal) in refused {
            // This cannot fail: the receiving end, `replies`, is still held here.
            let _ = caller.send(Err(refusal));
        }
        replies
    }

    fn register(&self, id: u64, waiting: WaitingCaller) -> Result<(), (ReplySender, ReplicaError)> {
        match self.callers.lock().as_mut() {
            None => Err((waiting.caller, ReplicaError::NotLeader { leader: None })),
            Some(callers) if !callers.has_room(waiting.may_wait) => Err((waiting.caller, OVERLOADED)),
            Some(callers) => {
                callers.insert(id, waiting);
                Ok(())
            }
        }
    }

    /// Passes replies to the callers as they arrive, until the stream ends.
    pub async fn receive(&self, mut replies: Streaming<ForwardReply>) -> Option<Status> {
        loop {
            match replies.message().await {
                Ok(Some(batch)) => batch.outcomes.into_iter().for_each(|outcome| self.reply(outcome)),
                Ok(None) => return None,
                Err(status) => return Some(status),
            }
        }
    }

    /// Ends the open calls as `OutcomeUnknown`, because the peer does not lead any more: it may have carried them out, and
    /// will not say so.
    pub fn fail_all(&self) {
        if let Some(callers) = self.callers.lock().as_mut() {
            fail(mem::take(callers));
        }
    }

    /// Ends the open calls as [`OpenCalls::fail_all`] does, because the stream has ended; no more can be forwarded.
    pub fn close(&self) {
        if let Some(callers) = self.callers.lock().take() {
            fail(callers);
        }
    }

    fn reply(&self, outcome: ForwardedOutcome) {
        let reply = decode(&outcome);
        let undelivered = match self.remove(outcome.id) {
            Some(caller) => caller.send(reply),
            None => Some(reply),
        };
        if let Some(Ok(reply)) = undelivered
            && let Some(permit) = reply.permit_to_give_back()
        {
            self.give_back(permit);
        }
    }

    fn remove(&self, id: u64) -> Option<ReplySender> {
        self.callers.lock().as_mut()?.remove(id)
    }
}

impl Respondent for OpenCalls {
    fn cancel(&self, id: CallNumber) {
        if self.remove(id).is_some() {
            send_eventually(&self.queue, Forwarded::Cancel(id));
        }
    }

    fn give_back(&self, permit: PermitId) {
        let call = Call::from(Command::GiveBack(permit));
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        send_eventually(&self.queue, Forwarded::Call { id, call: encode(&call) });
    }
}

fn fail(callers: ReplySenders) {
    for waiting in callers.by_id.into_values() {
        // If the caller has stopped waiting, nobody needs this reply.
        let _ = waiting.caller.send(Err(ReplicaError::OutcomeUnknown));
    }
}

fn encode(call: &Call) -> Bytes {
    minicbor::to_vec(call).expect("encoding into memory cannot fail").into()
}

fn decode(outcome: &ForwardedOutcome) -> ReplyResult {
    let decoded = match &outcome.result {
        Some(Outcome::Reply(bytes)) => minicbor::decode(bytes).map(Ok),
        Some(Outcome::Refusal(bytes)) => minicbor::decode(bytes).map(Err),
        None => Err(minicbor::decode::Error::message("there is none")),
    };
    decoded.unwrap_or_else(|error| {
        warn!(%error, "a reply of the leader cannot be understood");
        Err(ReplicaError::OutcomeUnknown)
    })
}

#[cfg(test)]
mod tests {
    use tollgate_replica::call::Query;

    use super::*;

    #[tokio::test]
    async fn nothing_that_frees_capacity_is_dropped_when_the_queue_is_full() {
        let (queue, mut queued) = mpsc::channel(2);
        let calls = Arc::new(OpenCalls::new(queue));
        let replies = calls.clone().forward(vec![Call::Query(Query::Cluster); 2]);
        calls.give_back(PermitId(7));
        drop((replies, calls));
        let mut batch = ForwardBatch::default();
        while let Some(forwarded) = queued.recv().await {
            add(&mut batch, forwarded);
        }
        assert_eq!((batch.calls.len(), batch.cancelled), (3, vec![1, 2]));
    }
}
