//! The leader's side of the `Forward` stream: passes calls that other nodes forward to this node's replica.

use std::{collections::BTreeSet, future, mem, pin::Pin};

use bytes::Bytes;
use foldhash::HashMap;
use futures_util::{FutureExt, Stream, StreamExt, stream::SelectAll};
use prost::Message as _;
use tokio::sync::mpsc;
use tollgate_proto::peer::v1::{
    ForwardBatch, ForwardReply, ForwardedCall, ForwardedOutcome, forwarded_outcome::Result as Outcome,
};
use tollgate_replica::{
    call::{Call, ReplicaError},
    handle::{OVERLOADED_RETRY_AFTER, ReplicaHandle},
    members::NodeId,
    replies::{Canceller, Replies, ReplyResult},
};
use tonic::{Status, Streaming};
use tracing::warn;

use super::{
    calls::{OPEN_MAX, PARKED_MAX},
    converse::{GROUP, is_refusal},
};

/// Replies in one message, at most: the rest goes into the next one, so that the first need not wait for the last.
const OUTCOMES_PER_MESSAGE: usize = 1_024;

/// Bytes of replies in one message, unless a single one is larger: pages of resources and figures take megabytes, and a peer accepts
/// no message without a bound.
const OUTCOME_BYTES_PER_MESSAGE: usize = 1 << 20;

/// Passes the calls of a stream to the replica, and sends each reply as soon as it is decided. When the stream ends, the
/// calls that are still open are cancelled, and permits that they are granted are given back.
pub async fn serve(
    mut inbound: Streaming<ForwardBatch>,
    from: NodeId,
    replica: &ReplicaHandle,
    replies: mpsc::Sender<Result<ForwardReply, Status>>,
) {
    let mut open = OpenCalls::default();
    loop {
        tokio::select! {
            batch = inbound.message() => {
                let batch = match batch {
                    Ok(Some(batch)) => batch,
                    Err(status) if is_refusal(&status) => {
                        warn!(from, %status, "forwarded calls are refused, and the connection closed");
                        let _ = replies.send(Err(status)).await;
                        return;
                    }
                    Ok(None) | Err(_) => return,
                };
                open.take(batch, from, replica);
            }
            reply = open.next() => {
                if replies.send(Ok(reply)).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// The outcomes of the calls of one message, as they are decided.
type Outcomes = Pin<Box<dyn Stream<Item = Vec<ForwardedOutcome>> + Send>>;

/// The calls of a stream that have no reply yet.
#[derive(Default)]
struct OpenCalls {
    messages: SelectAll<Outcomes>,
    by_id: HashMap<u64, OpenCall>,
    /// How many of them may wait in the queue.
    parked: usize,
    /// Outcomes that are not sent yet.
    decided: Vec<ForwardedOutcome>,
}

struct OpenCall {
    canceller: Canceller,
    may_wait: bool,
}

impl OpenCalls {
    /// Cancels what the message says, and starts its calls. A call that it cancels itself, because both waited for the connection, is
    /// never started.
    fn take(&mut self, batch: ForwardBatch, from: NodeId, replica: &ReplicaHandle) {
        let ForwardBatch { group_id, mut calls, cancelled } = batch;
        let not_started: BTreeSet<_> = cancelled.into_iter().filter(|id| !self.cancel(*id)).collect();
        calls.retain(|call| !not_started.contains(&call.id));
        self.start(group_id, calls, from, replica);
    }

    fn start(&mut self, group: u64, forwarded: Vec<ForwardedCall>, from: NodeId, replica: &ReplicaHandle) {
        let (mut ids, mut calls) = (Vec::new(), Vec::new());
        // How many calls of this message are admitted: those that are decided at once, and those that may wait.
        let (mut immediate, mut parked) = (0, 0);
        for ForwardedCall { id, call } in forwarded {
            match self.admit(group, &call, from, immediate, parked) {
                Ok(call) => {
                    *(if call.wait().is_some() { &mut parked } else { &mut immediate }) += 1;
                    ids.push(id);
                    calls.push(call);
                }
                Err(refusal) => self.decided.push(encode(id, &Err(refusal))),
            }
        }
        if calls.is_empty() {
            return;
        }
        let may_wait: Vec<_> = calls.iter().map(|call| call.wait().is_some()).collect();
        let replies = replica.ask(calls);
        for (place, (id, may_wait)) in ids.iter().zip(may_wait).enumerate() {
            self.remove(*id);
            self.by_id.insert(*id, OpenCall { canceller: replies.canceller(place), may_wait });
            self.parked += usize::from(may_wait);
        }
        self.messages.push(outcomes(ids, replies));
    }

    /// Decodes a call, if the replica may be asked to carry it out for a client. `immediate` and `parked` count the calls of
    /// the same message that are admitted already.
    fn admit(
        &self,
        group: u64,
        call: &[u8],
        from: NodeId,
        immediate: usize,
        parked: usize,
    ) -> Result<Call, ReplicaError> {
        let refused = |reason: &str| {
            warn!(from, reason, "a forwarded call is refused");
            // Nothing was done, and no other node would do it either: the router retries in vain, and responds to the client
            // when its retry deadline has passed.
            ReplicaError::NotLeader { leader: None }
        };
        if group != GROUP {
            return Err(refused("its Raft group is unknown"));
        }
        match minicbor::decode::<Call>(call) {
            Ok(Call::RegisterIncarnation { .. }) => Err(refused("only a leader's own transport registers")),
            Ok(call) => {
                let has_room = match call.wait() {
                    Some(_) => self.parked + parked < PARKED_MAX,
                    None => self.by_id.len() - self.parked + immediate < OPEN_MAX,
                };
                has_room
                    .then_some(call)
                    .ok_or(ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER })
            }
            Err(error) => Err(refused(&error.to_string())),
        }
    }

    /// Cancels a call. Returns whether it was open.
    fn cancel(&mut self, id: u64) -> bool {
        self.remove(id).map(|call| call.canceller.cancel()).is_some()
    }

    fn remove(&mut self, id: u64) -> Option<OpenCall> {
        let call = self.by_id.remove(&id)?;
        self.parked -= usize::from(call.may_wait);
        Some(call)
    }

    /// The next message with outcomes. Nothing is lost when the future is dropped.
    async fn next(&mut self) -> ForwardReply {
        if self.decided.is_empty() {
            match self.messages.next().await {
                Some(outcomes) => self.decide(outcomes),
                // Nothing is open: the next call wakes the task.
                None => future::pending().await,
            }
        }
        while self.decided.len() < OUTCOMES_PER_MESSAGE
            && let Some(Some(outcomes)) = self.messages.next().now_or_never()
        {
            self.decide(outcomes);
        }
        let later = self.decided.split_off(first_message(&self.decided));
        ForwardReply { outcomes: mem::replace(&mut self.decided, later) }
    }

    fn decide(&mut self, outcomes: Vec<ForwardedOutcome>) {
        for outcome in &outcomes {
            self.remove(outcome.id);
        }
        self.decided.extend(outcomes);
    }
}

/// How many of these go into the next message.
fn first_message(decided: &[ForwardedOutcome]) -> usize {
    let mut bytes = 0;
    let fits = |outcome: &&ForwardedOutcome| {
        let is_first = bytes == 0;
        bytes += outcome.encoded_len();
        is_first || bytes <= OUTCOME_BYTES_PER_MESSAGE
    };
    decided.iter().take(OUTCOMES_PER_MESSAGE).take_while(fits).count()
}

fn outcomes(ids: Vec<u64>, replies: Replies) -> Outcomes {
    Box::pin(
        replies.map(move |replies| {
            replies.into_iter().map(|(place, reply)| encode(ids[place], &reply)).collect()
        }),
    )
}

fn encode(id: u64, reply: &ReplyResult) -> ForwardedOutcome {
    const IN_MEMORY: &str = "encoding into memory cannot fail";
    let result = match reply {
        Ok(reply) => Outcome::Reply(Bytes::from(minicbor::to_vec(reply).expect(IN_MEMORY))),
        Err(refusal) => Outcome::Refusal(Bytes::from(minicbor::to_vec(refusal).expect(IN_MEMORY))),
    };
    ForwardedOutcome { id, result: Some(result) }
}

#[cfg(test)]
mod tests {
    use tollgate_replica::{call::Query, handle::replica_handle};

    use super::*;

    #[tokio::test]
    async fn a_call_that_is_cancelled_in_the_same_message_is_never_started() {
        let (replica, mut inbox) = replica_handle();
        let mut open = OpenCalls::default();
        let call = Bytes::from(minicbor::to_vec(Call::Query(Query::Cluster)).unwrap());
        let mut take = |ids: &[u64], cancelled: &[u64]| {
            let calls = ids.iter().map(|id| ForwardedCall { id: *id, call: call.clone() }).collect();
            open.take(ForwardBatch { group_id: GROUP, calls, cancelled: cancelled.to_vec() }, 2, &replica);
            let started = std::iter::from_fn(|| inbox.calls.try_recv().ok()).collect::<Vec<_>>();
            (started, open.by_id.len())
        };
        let (first, open_by_then) = take(&[1, 2, 3], &[2]);
        assert_eq!((first.len(), open_by_then), (2, 2));
        let (second, open_by_then) = take(&[4], &[1]);
        assert_eq!((second.len(), open_by_then), (1, 2));
        assert!(first[0].caller.is_closed() && !first[1].caller.is_closed());
    }

    fn outcome(bytes: usize) -> ForwardedOutcome {
        ForwardedOutcome { id: 1, result: Some(Outcome::Reply(vec![0; bytes].into())) }
    }

    #[test]
    fn replies_that_are_large_together_go_in_several_messages() {
        let large = OUTCOME_BYTES_PER_MESSAGE / 2;
        for (decided, first) in [
            (vec![0; 5], 5),
            (vec![0; OUTCOMES_PER_MESSAGE + 1], OUTCOMES_PER_MESSAGE),
            (vec![large, 10, large, 10], 2),
            (vec![3 * large, 10], 1),
        ] {
            let decided: Vec<_> = decided.into_iter().map(outcome).collect();
            assert_eq!(first_message(&decided), first);
        }
    }
}
