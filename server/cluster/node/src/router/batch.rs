//! Routes a batch of calls. The first attempt sends all calls to the leader together, without a task, timer
//! or channel per call, because that overhead would cost more than the decision. A call that needs a retry is
//! retried individually.

use std::{
    ops::ControlFlow,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::{
    Stream, StreamExt,
    future::{AbortHandle, Abortable, BoxFuture},
    stream::FuturesUnordered,
};
use tokio::time::Sleep;
use tollgate_replica::{
    call::ReplicaError,
    members::NodeId,
    replies::{Canceller, Replies, ReplyResult},
};
use tollgate_runtime::clock::Deadline;

use super::{RoutedCall, Router};

/// A call with its final reply.
pub type CompletedCall = (Box<RoutedCall>, ReplyResult);

/// A stream of a batch's calls with their replies. Calls that are decided together arrive in one item. The
/// stream ends when every call is decided or cancelled. Dropping it cancels the undecided calls.
pub struct RoutedBatch {
    router: Router,
    /// The id of the leader to which the batch was first sent; 0 if no leader was known.
    leader: NodeId,
    /// The undecided calls, by index. They are boxed, so that one call that waits for an hour does not retain
    /// the memory of the whole batch.
    open: Vec<Option<Box<RoutedCall>>>,
    /// The replies to the first attempt.
    replies: Replies,
    /// Fires at the earliest deadline of the undecided calls. `None` until the stream is first polled, and
    /// once no call is in its first attempt.
    deadline_timer: Option<Pin<Box<Sleep>>>,
    /// The retries in flight. Each yields the call's index and its final reply.
    retries: FuturesUnordered<Abortable<BoxFuture<'static, (usize, ReplyResult)>>>,
}

impl Stream for RoutedBatch {
    type Item = Vec<CompletedCall>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut decided = Vec::new();
        let first_attempt = self.poll_first_attempt(context, &mut decided);
        self.collect_finished_retries(context, &mut decided);
        if !decided.is_empty() {
            Poll::Ready(Some(decided))
        } else if first_attempt.is_pending() {
            self.poll_deadlines(context).map(Some)
        } else if self.retries.is_empty() {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }
}

impl RoutedBatch {
    /// Sends the first attempt of all calls. If no leader is known, each attempt fails with `NoLeader`, which
    /// starts a retry.
    pub(super) fn send(router: Router, calls: Vec<RoutedCall>) -> RoutedBatch {
        let mut open: Vec<_> = calls.into_iter().map(|call| Some(Box::new(call))).collect();
        let leader = router.known_leader();
        let now = Deadline::now();
        let mut attempts = Vec::with_capacity(open.len());
        attempts.extend(open.iter_mut().flatten().map(|call| call.begin_attempt(now)));
        let replies = match leader {
            Some(leader) => router.send(leader, attempts),
            None => Replies::refused(open.len(), &ReplicaError::NoLeader),
        };
        let leader = leader.unwrap_or(0);
        RoutedBatch { router, leader, open, replies, deadline_timer: None, retries: FuturesUnordered::new() }
    }

    /// A handle that cancels the call at this index.
    pub fn canceller(&self, index: usize) -> Canceller {
        self.replies.canceller(index)
    }

    /// Cancels the requests that may wait in the queue. Each is decided as [`ReplicaError::ShuttingDown`].
    pub fn cancel_waiting(&mut self) -> Vec<CompletedCall> {
        self.cancel_if(RoutedCall::may_wait, &ReplicaError::ShuttingDown)
    }

    /// Adds the calls that their first attempt has decided to `decided`. Returns `Ready` once no more such
    /// replies can arrive.
    fn poll_first_attempt(
        &mut self,
        context: &mut Context<'_>,
        decided: &mut Vec<CompletedCall>,
    ) -> Poll<()> {
        while let Some(replies) = ready!(self.replies.poll_next_unpin(context)) {
            decided.reserve(replies.len());
            for (index, reply) in replies {
                if let Some(completed) = self.finish_or_retry(index, reply) {
                    decided.push(completed);
                }
            }
        }
        Poll::Ready(())
    }

    fn collect_finished_retries(&mut self, context: &mut Context<'_>, decided: &mut Vec<CompletedCall>) {
        while let Poll::Ready(Some(retry)) = self.retries.poll_next_unpin(context) {
            // A call that was cancelled while it was being retried yields `Err(Aborted)`, and gets no reply.
            if let Ok((index, reply)) = retry
                && let Some(call) = self.open[index].take()
            {
                decided.push((call, reply));
            }
        }
    }

    /// Handles the leader's reply to the first attempt of the call at `index`. Starts a retry if the reply
    /// calls for one, for example because that node no longer leads.
    fn finish_or_retry(&mut self, index: usize, reply: ReplyResult) -> Option<CompletedCall> {
        let call = self.open[index].as_mut()?;
        if let ControlFlow::Break(reply) = call.end_attempt(reply, self.leader, self.router.own_id) {
            return Some((self.open[index].take()?, reply));
        }
        // The retry works on a copy. The original stays in `open`, where `end_attempt` has set its
        // `is_retry`.
        let router = self.router.clone();
        let mut call = call.clone();
        // Register the retry with the reply channel, so that the call's `Canceller` aborts it.
        let (handle, registration) = AbortHandle::new_pair();
        self.replies.mark_retrying(index, handle);
        let retry = async move { (index, router.route(&mut call).await) };
        self.retries.push(Abortable::new(Box::pin(retry), registration));
        None
    }

    /// Cancels the chosen calls, and returns each with `error`. Omits calls that the client has already
    /// cancelled.
    fn cancel_if(
        &mut self,
        is_chosen: impl Fn(&RoutedCall) -> bool,
        error: &ReplicaError,
    ) -> Vec<CompletedCall> {
        let mut cancelled = Vec::new();
        for (index, open) in self.open.iter_mut().enumerate() {
            let Some(call) = open.take_if(|call| is_chosen(call)) else { continue };
            let was_still_wanted = self.replies.cancel(index);
            if was_still_wanted {
                cancelled.push((call, Err(error.clone())));
            }
        }
        cancelled
    }

    /// Cancels the calls whose deadline has passed, and sets the timer for the next deadline. Calls that are
    /// being retried check their deadlines themselves.
    fn expire(&mut self) -> Vec<CompletedCall> {
        let now = Deadline::now();
        let expired =
            self.cancel_if(|call| !call.is_retry && call.deadline() <= now, &ReplicaError::DeadlineExceeded);
        let next = self.open.iter().flatten().filter(|call| !call.is_retry).map(|call| call.deadline()).min();
        self.deadline_timer = next.map(|deadline| Box::pin(deadline.passing()));
        expired
    }

    /// Cancels and returns the calls that have timed out. If there are none, arranges a wake-up at the next
    /// deadline.
    fn poll_deadlines(&mut self, context: &mut Context<'_>) -> Poll<Vec<CompletedCall>> {
        // `expire` sets a new timer, which wakes this task only once it has been polled. Hence the loop.
        while self.deadline_timer.as_mut().is_none_or(|timer| timer.as_mut().poll(context).is_ready()) {
            let expired = self.expire();
            if !expired.is_empty() {
                return Poll::Ready(expired);
            }
            if self.deadline_timer.is_none() {
                break;
            }
        }
        Poll::Pending
    }
}
