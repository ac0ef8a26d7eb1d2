//! The leader's side of the `Forward` stream: passes calls that other nodes forward to this node's replica.
//!
//! An *outcome* is the encoded reply to one call, with the id of that call. A `ForwardReply` is a message of
//! several outcomes.

use std::{collections::BTreeSet, future, mem, pin::Pin};

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream::SelectAll};
use prost::Message as _;
use tokio::sync::mpsc;
use tollgate_limiter::Command;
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
    calls::{IN_FLIGHT_MAX, WAITING_MAX},
    converse::{RAFT_GROUP_ID, is_invalid_message},
};
use crate::open_calls::OpenCalls;

/// Maximum number of replies in one message. Further replies go into the next message, so that early replies
/// are not delayed.
const OUTCOMES_PER_MESSAGE: usize = 1_024;

/// Maximum bytes of replies in one message, unless a single reply is larger. Resource pages and usage replies
/// can take megabytes, and peers limit the message size.
const OUTCOME_BYTES_PER_MESSAGE: usize = 1 << 20;

/// Passes the calls of a stream to the replica, and sends each reply as soon as it is decided. When the
/// stream ends, the calls that are still open are cancelled, and any permits granted to them are returned to
/// the limiter.
pub async fn serve(
    mut inbound: Streaming<ForwardBatch>,
    from: NodeId,
    replica: &ReplicaHandle,
    replies: mpsc::Sender<Result<ForwardReply, Status>>,
) {
    let mut served = ServedCalls::new();
    loop {
        tokio::select! {
            batch = inbound.message() => {
                let batch = match batch {
                    Ok(Some(batch)) => batch,
                    // The message was too large or could not be decoded.
                    Err(status) if is_invalid_message(&status) => {
                        warn!(from, %status, "forwarded calls are refused, and the connection closed");
                        // The error is logged, so it does not matter if the peer has disconnected.
                        let _ = replies.send(Err(status)).await;
                        return;
                    }
                    Ok(None) | Err(_) => return,
                };
                served.receive(batch, from, replica);
            }
            reply = served.next_reply() => {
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
struct ServedCalls {
    /// One stream of replies for each message of calls that the follower has sent.
    outcome_streams: SelectAll<Outcomes>,
    open: OpenCalls<Canceller>,
    /// Outcomes that are not sent yet.
    unsent: Vec<ForwardedOutcome>,
}

/// A call that counts against the limit on calls in flight.
struct AdmittedCall {
    id: u64,
    /// Whether it is a permit request that may wait in the queue.
    may_wait: bool,
}

impl ServedCalls {
    fn new() -> ServedCalls {
        ServedCalls {
            outcome_streams: SelectAll::new(),
            open: OpenCalls::new(IN_FLIGHT_MAX, WAITING_MAX),
            unsent: Vec::new(),
        }
    }

    /// Handles one message from a follower: cancels the calls that it lists as cancelled, and starts its new
    /// calls. If a message contains both a call and that call's cancellation, the call is never started.
    fn receive(&mut self, batch: ForwardBatch, from: NodeId, replica: &ReplicaHandle) {
        let ForwardBatch { group_id, mut calls, cancelled } = batch;
        let mut cancelled_before_start = BTreeSet::new();
        for id in cancelled {
            match self.open.remove(id) {
                Some(canceller) => canceller.cancel(),
                None => {
                    cancelled_before_start.insert(id);
                }
            }
        }
        calls.retain(|call| !cancelled_before_start.contains(&call.id));
        self.start(group_id, calls, from, replica);
    }

    /// Decodes forwarded calls and submits them to the replica. Queues an error reply for each call that is
    /// invalid or over the limit.
    fn start(&mut self, group: u64, forwarded: Vec<ForwardedCall>, from: NodeId, replica: &ReplicaHandle) {
        let mut admitted = Vec::with_capacity(forwarded.len());
        let mut calls = Vec::with_capacity(forwarded.len());
        for ForwardedCall { id, call } in forwarded {
            match decode(group, &call) {
                // The follower is giving back a permit that it could not deliver to its client. This frees
                // capacity and needs no reply, so it bypasses the limit on calls in flight and is never
                // dropped under overload.
                Ok(Call::Command { command: Command::GiveBack(permit), .. }) => {
                    replica.give_back(permit);
                }
                Ok(call) => {
                    let may_wait = call.wait().is_some();
                    let is_admitted = self.open.admit(may_wait);
                    if !is_admitted {
                        self.refuse(id, ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER });
                        continue;
                    }
                    // `admit` has counted the call as in flight. `submit` stores its canceller.
                    admitted.push(AdmittedCall { id, may_wait });
                    calls.push(call);
                }
                Err(reason) => {
                    warn!(from, reason, "a forwarded call is refused");
                    // The call cannot be decoded or is not allowed, so it had no effect. Reply `NotLeader`,
                    // so that the follower retries the call until its timeout for finding a leader expires.
                    self.refuse(id, ReplicaError::NotLeader { leader: None });
                }
            }
        }
        if !calls.is_empty() {
            self.submit(calls, admitted, replica);
        }
    }

    /// Queues an error reply for a call that is not started.
    fn refuse(&mut self, id: u64, error: ReplicaError) {
        self.unsent.push(encode(id, &Err(error)));
    }

    /// Submits calls to the replica, and tracks them until they are decided. `admitted[i]` describes
    /// `calls[i]`.
    fn submit(&mut self, calls: Vec<Call>, admitted: Vec<AdmittedCall>, replica: &ReplicaHandle) {
        let replies = replica.call_batch(calls);
        for (index, AdmittedCall { id, may_wait }) in admitted.iter().enumerate() {
            self.open.insert(*id, *may_wait, replies.canceller(index));
        }
        self.outcome_streams.push(encode_replies(admitted, replies));
    }

    /// Waits for the next message of replies. This method is cancel safe.
    async fn next_reply(&mut self) -> ForwardReply {
        if self.unsent.is_empty() {
            match self.outcome_streams.next().await {
                Some(outcomes) => self.finish(outcomes),
                // No call is in flight. The caller drops this future when the next call arrives.
                None => future::pending().await,
            }
        }
        // Add the outcomes that are also ready, without waiting for more.
        while self.unsent.len() < OUTCOMES_PER_MESSAGE
            && let Some(Some(outcomes)) = self.outcome_streams.next().now_or_never()
        {
            self.finish(outcomes);
        }
        let later = self.unsent.split_off(count_fitting(&self.unsent));
        ForwardReply { outcomes: mem::replace(&mut self.unsent, later) }
    }

    /// Marks these calls as finished, and queues their replies for sending.
    fn finish(&mut self, outcomes: Vec<ForwardedOutcome>) {
        for outcome in &outcomes {
            self.open.remove(outcome.id);
        }
        self.unsent.extend(outcomes);
    }
}

/// Decodes a forwarded call. Rejects internal calls, which only the leader's own transport may make.
fn decode(group: u64, call: &[u8]) -> Result<Call, String> {
    if group != RAFT_GROUP_ID {
        return Err("its Raft group is unknown".to_owned());
    }
    match minicbor::decode(call) {
        Ok(Call::RegisterIncarnation { .. }) => Err("RegisterIncarnation cannot be forwarded".to_owned()),
        Ok(Call::Admit(_)) => Err("Admit cannot be forwarded".to_owned()),
        decoded => decoded.map_err(|error| error.to_string()),
    }
}

/// Returns how many of the decided outcomes fit into the next message.
fn count_fitting(unsent: &[ForwardedOutcome]) -> usize {
    let mut count = 0;
    let mut bytes = 0;
    for outcome in unsent.iter().take(OUTCOMES_PER_MESSAGE) {
        let is_first = bytes == 0;
        bytes += outcome.encoded_len();
        if !is_first && bytes > OUTCOME_BYTES_PER_MESSAGE {
            break;
        }
        count += 1;
    }
    count
}

/// Encodes the replica's replies under the follower's call ids. `admitted` is in the order of submission.
fn encode_replies(admitted: Vec<AdmittedCall>, replies: Replies) -> Outcomes {
    Box::pin(replies.map(move |replies| {
        replies.into_iter().map(|(index, reply)| encode(admitted[index].id, &reply)).collect()
    }))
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
    use tollgate_limiter::PermitId;
    use tollgate_replica::{
        call::Query,
        handle::{Abandoned, CALLS_QUEUED_MAX, replica_handle},
    };

    use super::*;

    #[tokio::test]
    async fn a_forwarded_call_never_starts_if_its_cancellation_arrives_with_it() {
        let (replica, mut inbox) = replica_handle();
        let mut served = ServedCalls::new();
        let call = Bytes::from(minicbor::to_vec(Call::Query(Query::Cluster)).unwrap());
        let mut receive = |ids: &[u64], cancelled: &[u64]| {
            let calls = ids.iter().map(|id| ForwardedCall { id: *id, call: call.clone() }).collect();
            served.receive(
                ForwardBatch { group_id: RAFT_GROUP_ID, calls, cancelled: cancelled.to_vec() },
                2,
                &replica,
            );
            let started = std::iter::from_fn(|| inbox.calls.try_recv().ok()).collect::<Vec<_>>();
            (started, IN_FLIGHT_MAX - served.open.room())
        };
        let (calls_1_and_3, open_count) = receive(&[1, 2, 3], &[2]);
        let [(_, call_1), (_, call_3)] = &calls_1_and_3[..] else { panic!("exactly two calls must start") };
        assert_eq!(open_count, 2);

        // A later message cancels a call that has already started.
        let (started, open_count) = receive(&[4], &[1]);
        assert_eq!(started.len(), 1);
        assert_eq!(open_count, 2);
        assert!(call_1.caller.is_closed());
        assert!(!call_3.caller.is_closed());
    }

    #[tokio::test]
    async fn an_overloaded_leader_still_accepts_the_refund_of_an_undelivered_permit() {
        let (replica, mut inbox) = replica_handle();
        let _full = replica.call_batch(vec![Call::Query(Query::Cluster); CALLS_QUEUED_MAX]);
        let call = minicbor::to_vec(Call::from(Command::GiveBack(PermitId(7)))).unwrap().into();
        ServedCalls::new().start(RAFT_GROUP_ID, vec![ForwardedCall { id: 1, call }], 2, &replica);
        assert_eq!(inbox.abandoned.try_recv(), Ok(Abandoned::Permit(PermitId(7))));
    }

    fn outcome(bytes: usize) -> ForwardedOutcome {
        ForwardedOutcome { id: 1, result: Some(Outcome::Reply(vec![0; bytes].into())) }
    }

    #[test]
    fn large_replies_are_split_across_messages() {
        let large = OUTCOME_BYTES_PER_MESSAGE / 2;
        for (reply_sizes, fitting) in [
            (vec![0; 5], 5),
            (vec![0; OUTCOMES_PER_MESSAGE + 1], OUTCOMES_PER_MESSAGE),
            (vec![large, 10, large, 10], 2),
            (vec![3 * large, 10], 1),
        ] {
            let unsent: Vec<_> = reply_sizes.into_iter().map(outcome).collect();
            assert_eq!(count_fitting(&unsent), fitting);
        }
    }
}
