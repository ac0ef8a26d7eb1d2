//! Tracks the calls in flight on one `StreamPermits` stream, and limits their number. A call is a request to
//! acquire, renew or release a permit. It is open until it has a response, and the client can cancel it by
//! its id.

use std::{
    collections::HashMap,
    future::poll_fn,
    mem,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{
    StreamExt,
    future::{AbortHandle, Abortable, BoxFuture},
    stream::{FuturesUnordered, SelectAll},
};
use prost::Message;
use tollgate_proto::v1::{self, acquire_permit_response::Decision, stream_answer::Answer, stream_call};
use tollgate_replica::replies::Canceller;

use super::{
    batch::{Batch, BatchResponse},
    feedback::Interpretation,
    permit::CALLS_MAX,
    stream_memory::MessageMemory,
};
use crate::{
    memory_budget::Reservation, node::Node, open_calls::OpenCalls, router::RoutedCall, status::ApiError,
    traces::TracedCalls,
};

/// Maximum number of calls in flight on one stream, not counting those that may wait in the queue. At the
/// limit, the node stops reading from the stream, which gives back-pressure.
const OPEN_MAX: usize = 10_000;

/// A response message is full once its stored vendor call results reach this size. (A request can receive
/// another client's result instead of a permit.) Clients accept messages of up to 4 MiB, and the other fields
/// are small.
const RESULT_BYTES_MAX: usize = 1 << 20;

/// Maximum number of permit requests on one stream that may wait in the queue. At the limit, the node rejects
/// further such requests but keeps reading the stream, because later messages may release the slots that the
/// queued requests need.
pub const WAITING_MAX: usize = 10_000;

/// The calls of a stream that have no response yet.
pub struct StreamCalls {
    batches: SelectAll<Batch>,
    /// Calls that are not part of a batch.
    single: FuturesUnordered<Abortable<BoxFuture<'static, BatchResponse>>>,
    /// Counts the calls in `batches` and `single`, and finds the cancel handle of each by its id.
    open_calls: OpenCalls<OpenCall>,
    /// Responses that are not sent yet.
    unsent_answers: Vec<v1::StreamAnswer>,
    /// Counts the responses that did not fit into the last message, because the client may stop reading.
    unsent_memory: Reservation,
    traced: TracedCalls,
}

struct OpenCall {
    cancel: Cancel,
    /// Keeps the reservations of the call's message. `None` if the call may wait in the queue.
    _memory: Option<Arc<MessageMemory>>,
}

/// The handle that cancels an open call.
enum Cancel {
    InBatch(Canceller),
    Single(AbortHandle),
}

impl StreamCalls {
    /// Creates an empty set of calls. `traced` records a trace span for each call. `unsent_memory` is empty.
    pub fn new(traced: TracedCalls, unsent_memory: Reservation) -> StreamCalls {
        let open_calls = OpenCalls::new(OPEN_MAX, WAITING_MAX);
        StreamCalls {
            batches: SelectAll::new(),
            single: FuturesUnordered::new(),
            open_calls,
            unsent_answers: Vec::new(),
            unsent_memory,
            traced,
        }
    }

    /// Starts the trace span of a call that has just arrived. Call it before the call is sent to the leader
    /// or rejected.
    pub fn begin_span(&mut self, id: u64, call: Option<&stream_call::Call>) {
        self.traced.begin(id, call);
    }

    /// Whether the next message can be read: even its maximum of `CALLS_MAX` calls would stay within the
    /// limit on calls in flight.
    pub fn has_room(&self) -> bool {
        self.open_calls.room() >= CALLS_MAX
    }

    /// Whether no call is open and no response is left to send.
    pub fn is_empty(&self) -> bool {
        self.open_calls.is_empty() && self.unsent_answers.is_empty()
    }

    /// Counts a call against the stream's limits on calls in flight, before it is sent to the leader.
    ///
    /// # Errors
    ///
    /// `OVERLOADED` if it may wait in the queue, and [`WAITING_MAX`] calls of this stream do so already.
    pub fn admit(&mut self, may_wait: bool) -> Result<(), ApiError> {
        // Only the limit on waiting permit requests can be exceeded here. Other calls always fit, because the
        // stream reads a message only when `has_room` is true.
        if self.open_calls.admit(may_wait) {
            Ok(())
        } else {
            Err(ApiError::too_many_waiting("stream", WAITING_MAX))
        }
    }

    /// Sends calls to the leader in one batch. Each must have been counted with `admit`.
    /// `interpretations` has the node's reading of the vendor's response in each release, by call id.
    pub fn start_batch(
        &mut self,
        node: &Arc<Node>,
        calls: Vec<RoutedCall>,
        interpretations: HashMap<u64, Interpretation>,
        memory: &Arc<MessageMemory>,
    ) {
        let ids: Vec<_> = calls.iter().map(|call| (call.id, call.may_wait())).collect();
        let batch = Batch::send(node, calls).with_interpretations(interpretations);
        for (index, (id, may_wait)) in ids.into_iter().enumerate() {
            let cancel = Cancel::InBatch(batch.canceller(index));
            let _memory = if may_wait { None } else { Some(memory.clone()) };
            self.open_calls.insert(id, may_wait, OpenCall { cancel, _memory });
        }
        self.batches.push(batch);
    }

    /// Starts a call on its own instead of in a batch. Use it for a call that takes several steps, such as a
    /// release whose feedback rules must come from the leader. The call must not wait in the queue, and
    /// `admit` must already have counted it.
    pub fn start_single(
        &mut self,
        id: u64,
        call: BoxFuture<'static, BatchResponse>,
        memory: Arc<MessageMemory>,
    ) {
        let (handle, registration) = AbortHandle::new_pair();
        self.single.push(Abortable::new(call, registration));
        let may_wait = false;
        self.open_calls.insert(
            id,
            may_wait,
            OpenCall { cancel: Cancel::Single(handle), _memory: Some(memory) },
        );
    }

    /// Responds with an error to a call that is rejected before it is sent to the leader.
    pub fn refuse(&mut self, id: u64, failure: ApiError) {
        let answer = Err(failure);
        self.traced.end(id, &answer);
        self.unsent_answers.push(to_wire(id, answer));
    }

    /// Cancels the call, if it is open; it gets no response.
    pub fn cancel(&mut self, id: u64) {
        match self.open_calls.remove(id).map(|call| call.cancel) {
            Some(Cancel::InBatch(canceller)) => canceller.cancel(),
            Some(Cancel::Single(handle)) => handle.abort(),
            None => return,
        }
        self.traced.forget(id);
    }

    /// Waits for responses, and returns as many ready responses as fit into one message. This method is
    /// cancel safe.
    pub async fn next(&mut self) -> Vec<v1::StreamAnswer> {
        poll_fn(|context| self.poll_responses(context)).await;
        let for_later_messages = self.unsent_answers.split_off(count_fitting(&self.unsent_answers));
        let bytes = for_later_messages.iter().map(|answer| size_of_val(answer) + answer.encoded_len());
        self.unsent_memory.resize(bytes.sum());
        mem::replace(&mut self.unsent_answers, for_later_messages)
    }

    fn poll_responses(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while self.unsent_answers.len() < CALLS_MAX
            && let Poll::Ready(Some(answers)) = self.batches.poll_next_unpin(context)
        {
            self.unsent_answers.reserve(answers.len());
            for answer in answers {
                self.complete(answer);
            }
        }
        while self.unsent_answers.len() < CALLS_MAX
            && let Poll::Ready(Some(result)) = self.single.poll_next_unpin(context)
        {
            // The result of a cancelled call is `Err(Aborted)`, which has no response.
            if let Ok(answer) = result {
                self.complete(answer);
            }
        }
        if self.unsent_answers.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }

    fn complete(&mut self, BatchResponse { id, may_wait, answer }: BatchResponse) {
        self.open_calls.finish(id, may_wait);
        self.traced.end(id, &answer);
        self.unsent_answers.push(to_wire(id, answer));
    }
}

/// How many of the responses fit into one message: at least one.
fn count_fitting(answers: &[v1::StreamAnswer]) -> usize {
    let mut count = 0;
    let mut result_bytes = 0;
    for answer in answers {
        if count == CALLS_MAX || result_bytes >= RESULT_BYTES_MAX {
            break;
        }
        count += 1;
        result_bytes += result_length(answer);
    }
    count
}

/// Returns the size of the stored vendor call result in a response, or 0 if there is none. A response has
/// such a result when the client reuses another client's call instead of getting a permit.
fn result_length(answer: &v1::StreamAnswer) -> usize {
    match &answer.answer {
        Some(Answer::Acquired(v1::AcquirePermitResponse { decision: Some(Decision::Result(shared)) })) => {
            shared.result.len()
        }
        _ => 0,
    }
}

fn to_wire(id: u64, answer: Result<Answer, ApiError>) -> v1::StreamAnswer {
    let answer = answer.unwrap_or_else(|failure| Answer::Error(failure.into_call_error()));
    v1::StreamAnswer { id, answer: Some(answer) }
}
