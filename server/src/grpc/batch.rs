//! Calls that came in one message and go to the leader in one batch. None of them has a task, a future, a timer or a channel
//! of its own: with hundreds in a message, those would cost more than the decisions.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{Stream, StreamExt};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tollgate_definitions::message::Invalid;
use tollgate_limiter::Nanos;
use tollgate_proto::v1::{self, stream_answer::Answer, stream_call};
use tollgate_replica::{
    call::Call,
    clock,
    replies::{Canceller, ReplyResult},
};
use tollgate_vendors::feedback::FeedbackContext;

use super::{
    answer::queue_wait_max,
    convert::{
        acquire::Reader,
        decision::{self, RequestContext},
        permit,
    },
    permit::acquired,
};
use crate::{node::Node, router, status::Failure};

/// A call that was parsed and is valid.
pub struct ParsedCall {
    context: CallContext,
    call: Call,
    timeout: Duration,
}

/// What is kept of a call, because its response needs it.
enum CallContext {
    Acquire { request: RequestContext, may_wait: bool },
    Renew { permit_id: String },
    Release { permit_id: String },
}

impl ParsedCall {
    /// Parses a call of a stream. `reader` parses all acquires that came in the same message.
    pub fn call(
        call: Option<stream_call::Call>,
        timeout: Duration,
        reader: &mut Reader,
    ) -> Result<ParsedCall, Failure> {
        match call {
            Some(stream_call::Call::Acquire(request)) => ParsedCall::acquire(request, timeout, reader),
            Some(stream_call::Call::Renew(request)) => {
                let call = permit::renew(&request)?;
                let context = CallContext::Renew { permit_id: request.permit_id };
                Ok(ParsedCall { context, call, timeout })
            }
            Some(stream_call::Call::Release(request)) => {
                let permit_id = request.permit_id.clone();
                // This release has no feedback: one with feedback does not come here, but is a call of its own.
                let (call, _) = permit::release(request, &FeedbackContext::default())?;
                Ok(ParsedCall { context: CallContext::Release { permit_id }, call, timeout })
            }
            None => Err(Invalid::field("call", "is required: one of acquire, renew or release").into()),
        }
    }

    /// Parses a request for a permit, one of those that `reader` parses.
    pub fn acquire(
        request: v1::AcquirePermitRequest,
        timeout: Duration,
        reader: &mut Reader,
    ) -> Result<ParsedCall, Failure> {
        let (request, call) = reader.read(request, queue_wait_max(timeout))?;
        let may_wait = call.wait().is_some();
        Ok(ParsedCall { context: CallContext::Acquire { request, may_wait }, call, timeout })
    }

    /// The same call, of a message that the client has sent so many times before.
    pub fn sent_before(mut self, times: u32) -> ParsedCall {
        self.call.was_sent_before(times);
        self
    }

    /// Whether it may wait in the queue.
    pub fn may_wait(&self) -> bool {
        self.call.wait().is_some()
    }
}

impl CallContext {
    fn answer(&self, node: &Node, reply: ReplyResult, after: Nanos) -> Result<Answer, Failure> {
        match self {
            CallContext::Acquire { request, .. } => {
                acquired(node, request, reply, after).map(Answer::Acquired)
            }
            CallContext::Renew { permit_id } => {
                decision::renewed(reply).map(Answer::Renewed).map_err(|failure| failure.naming(permit_id))
            }
            CallContext::Release { permit_id } => {
                decision::released(reply).map(Answer::Released).map_err(|failure| failure.naming(permit_id))
            }
        }
    }

    fn may_wait(&self) -> bool {
        matches!(self, CallContext::Acquire { may_wait: true, .. })
    }
}

/// The response to one call of a batch.
pub struct BatchAnswer {
    /// The id of the call.
    pub id: u64,
    /// Whether the call might have waited in the queue.
    pub may_wait: bool,
    /// The result of the call.
    pub answer: Result<Answer, Failure>,
}

/// A stream of the responses to a batch of calls, as they are decided. Dropping it cancels the calls that are open.
pub struct Batch {
    node: Arc<Node>,
    arrived: Nanos,
    /// The id and context of each call, in the order of the calls; `None` once the call has its response.
    contexts: Vec<Option<(u64, CallContext)>>,
    replies: router::BatchCall,
    /// Completes when the node shuts down, and then the calls that wait in the queue are cancelled: they must not delay the
    /// shutdown. `None` if no call may wait.
    stopping: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl Batch {
    /// Sends the calls to the leader, in this order. Each has an id, which its response repeats.
    pub fn send(node: &Arc<Node>, calls: Vec<(u64, ParsedCall)>) -> Batch {
        let mut contexts = Vec::with_capacity(calls.len());
        let mut sent = Vec::with_capacity(calls.len());
        let mut may_wait = false;
        for (id, ParsedCall { context, call, timeout }) in calls {
            may_wait |= context.may_wait();
            contexts.push(Some((id, context)));
            sent.push((call, timeout));
        }
        Batch {
            node: node.clone(),
            arrived: clock::monotonic(),
            contexts,
            replies: node.router.call_batch(sent),
            stopping: may_wait.then(|| Box::pin(node.stopping.clone().cancelled_owned())),
        }
    }

    /// A handle that cancels one of the calls, by its index.
    pub fn canceller(&self, index: usize) -> Canceller {
        self.replies.canceller(index)
    }

    fn answer(&mut self, replies: Vec<(usize, ReplyResult)>) -> Vec<BatchAnswer> {
        let after = Nanos(clock::monotonic().0.saturating_sub(self.arrived.0));
        let answer = |(index, reply): (usize, ReplyResult)| {
            // No call gets two responses.
            let (id, context) = self.contexts[index].take()?;
            let answer = context.answer(&self.node, reply, after);
            Some(BatchAnswer { id, may_wait: context.may_wait(), answer })
        };
        let mut answers = Vec::with_capacity(replies.len());
        answers.extend(replies.into_iter().filter_map(answer));
        answers
    }

    /// Cancels the calls that may wait in the queue. Each gets the response that `refusal` makes of its request.
    pub fn cancel_waiting(&mut self, refusal: impl Fn(&RequestContext) -> Failure) -> Vec<BatchAnswer> {
        let cancelled = |(index, slot): (usize, &mut Option<(u64, CallContext)>)| {
            let (id, context) = slot.take_if(|(_, context)| context.may_wait())?;
            let CallContext::Acquire { request, .. } = context else { return None };
            // A call that its client has cancelled gets no response.
            let was_open = self.replies.cancel(index);
            was_open.then(|| {
                let answer = Err(refusal(&request));
                BatchAnswer { id, may_wait: true, answer }
            })
        };
        self.contexts.iter_mut().enumerate().filter_map(cancelled).collect()
    }
}

impl Stream for Batch {
    type Item = Vec<BatchAnswer>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let replies = self.replies.poll_next_unpin(context);
        if let Poll::Ready(replies) = replies {
            return Poll::Ready(replies.map(|replies| self.answer(replies)));
        }
        if let Some(stopping) = &mut self.stopping
            && stopping.as_mut().poll(context).is_ready()
        {
            self.stopping = None;
            let cancelled = self.cancel_waiting(|request| request.refusal_on_shutdown().into());
            if !cancelled.is_empty() {
                return Poll::Ready(Some(cancelled));
            }
        }
        Poll::Pending
    }
}
