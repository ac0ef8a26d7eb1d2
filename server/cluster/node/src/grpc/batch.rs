//! Sends a batch of calls to the leader, and converts the replies into gRPC responses. A call here is a
//! request to acquire, renew or release a permit. `AcquirePermits` and `StreamPermits` both use this module.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{Stream, StreamExt};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tollgate_limiter::Command;
use tollgate_proto::v1::stream_answer::Answer;
use tollgate_replica::{
    call::Call,
    replies::{Canceller, ReplyResult},
};
use tollgate_runtime::clock::Deadline;

use super::{feedback::Interpretation, permit::acquire_response};
use crate::{
    convert::{decision, permit::permit_id},
    node::Node,
    router::{RoutedBatch, RoutedCall},
    status::ApiError,
};

/// The response to one call of a batch.
pub struct BatchResponse {
    /// The id of the call.
    pub id: u64,
    /// Whether the call was allowed to wait in the queue.
    pub may_wait: bool,
    /// The result of the call.
    pub answer: Result<Answer, ApiError>,
}

/// A stream of the responses to a batch of calls, in the order of their decisions. Dropping it cancels the
/// calls still in flight.
pub struct Batch {
    node: Arc<Node>,
    routed: RoutedBatch,
    /// A release can include the vendor's response. This map holds the node's interpretation of each such
    /// response, by call id, until the leader has confirmed the release. The interpretation is then returned
    /// to the client.
    interpretations: HashMap<u64, Interpretation>,
    /// Completes when the node shuts down, so that waiting requests can be cancelled and do not delay the
    /// shutdown. `None` if no call may wait, or if the shutdown has been handled.
    stopping: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl Batch {
    /// Sends the calls to the leader, in this order.
    pub fn send(node: &Arc<Node>, calls: Vec<RoutedCall>) -> Batch {
        let may_wait = calls.iter().any(RoutedCall::may_wait);
        let stopping = if may_wait { Some(Box::pin(node.stopping.clone().cancelled_owned())) } else { None };
        Batch {
            node: node.clone(),
            routed: node.router.call_batch(calls),
            interpretations: HashMap::new(),
            stopping,
        }
    }

    /// Sets the interpretations of vendor responses that the batch's releases will return, by call id.
    pub fn with_interpretations(self, interpretations: HashMap<u64, Interpretation>) -> Batch {
        Batch { interpretations, ..self }
    }

    /// A handle that cancels the call at this index.
    pub fn canceller(&self, index: usize) -> Canceller {
        self.routed.canceller(index)
    }

    /// Cancels the batch's permit requests that are allowed to wait in the queue. `failure_for` builds the
    /// error for each of them.
    pub fn cancel_waiting(&mut self, failure_for: impl Fn(&Call) -> ApiError) -> Vec<BatchResponse> {
        let mut answers = Vec::new();
        for (routed, _) in self.routed.cancel_waiting() {
            answers.push(BatchResponse {
                id: routed.id,
                may_wait: true,
                answer: Err(failure_for(&routed.call)),
            });
        }
        answers
    }

    /// Converts the leader's reply to one call into the client's response, and updates the metrics.
    fn build_response(&mut self, routed: &RoutedCall, reply: ReplyResult, now: Deadline) -> BatchResponse {
        let answer = match &routed.call {
            Call::Command { command: Command::Acquire(acquire), .. } => {
                acquire_response(&self.node, acquire, reply, routed.age(now)).map(Answer::Acquired)
            }
            Call::Command { command: Command::Renew(renew), .. } => decision::renew_response(reply)
                .map(Answer::Renewed)
                .map_err(|failure| failure.with_missing_name(&permit_id(renew.permit))),
            Call::Command { command: Command::Release(release), .. } => {
                let interpretation = self.interpretations.remove(&routed.id);
                decision::release_response(reply, || {
                    interpretation.map(|interpretation| interpretation.finish(&self.node, release.permit))
                })
                .map(Answer::Released)
                .map_err(|failure| failure.with_missing_name(&permit_id(release.permit)))
            }
            other => Err(ApiError::mismatch(other)),
        };
        BatchResponse { id: routed.id, may_wait: routed.may_wait(), answer }
    }
}

impl Stream for Batch {
    type Item = Vec<BatchResponse>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Poll::Ready(decided) = self.routed.poll_next_unpin(context) {
            let Some(decided) = decided else { return Poll::Ready(None) };
            let now = Deadline::now();
            let answers = decided.into_iter().map(|(routed, reply)| self.build_response(&routed, reply, now));
            return Poll::Ready(Some(answers.collect()));
        }
        // No decision is ready. If the node is shutting down, fail the waiting requests.
        if let Some(stopping) = &mut self.stopping
            && stopping.as_mut().poll(context).is_ready()
        {
            self.stopping = None;
            let cancelled = self.cancel_waiting(|call| decision::error_on_shutdown(call).into());
            if !cancelled.is_empty() {
                return Poll::Ready(Some(cancelled));
            }
        }
        Poll::Pending
    }
}
