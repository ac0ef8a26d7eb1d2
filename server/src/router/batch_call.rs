//! A batch of calls. The first attempt sends all of them to the leader at once; a call that it does not decide is retried
//! by itself.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    Stream, StreamExt,
    future::{AbortHandle, Abortable, BoxFuture},
    stream::FuturesUnordered,
};
use tokio::time::Sleep;
use tollgate_replica::{
    call::{Call, ReplicaError},
    clock::Deadline,
    members::NodeId,
    replies::{Canceller, Replies, ReplyResult},
};

use super::{
    LEADERLESS_PATIENCE, Router,
    retry_state::{RetryState, random_id},
};

/// A stream of the replies to a batch of calls, each with the index of its call. Replies that are decided at the same time
/// come in one item. The stream ends when every call has its reply or is cancelled.
pub struct BatchCall {
    router: Router,
    /// The leader of the first attempt; 0 if none was known.
    leader: NodeId,
    /// By index, the calls that the first attempt has not decided yet: kept for a retry.
    open: Vec<Option<OpenCall>>,
    retry_deadline: Deadline,
    /// Of the first attempt.
    replies: Replies,
    /// For the earliest deadline of the open calls; none until the stream is polled.
    deadline_timer: Option<Pin<Box<Sleep>>>,
    retries: FuturesUnordered<Abortable<BoxFuture<'static, (usize, ReplyResult)>>>,
}

struct OpenCall {
    call: Call,
    timeout: Duration,
    deadline: Deadline,
}

impl BatchCall {
    pub(super) fn begin(router: Router, mut calls: Vec<(Call, Duration)>) -> BatchCall {
        calls.iter_mut().for_each(|(call, _)| call.name_if_waiting(random_id));
        let first_attempt: Vec<_> = calls.iter().map(|(call, _)| call.clone()).collect();
        let leader = router.known_leader();
        let replies = match leader {
            Some(leader) => router.send(leader, first_attempt),
            None => Replies::refused(calls.len(), &ReplicaError::NoLeader),
        };
        let timeouts: Vec<_> = calls.iter().map(|(_, timeout)| *timeout).collect();
        let deadlines = Deadline::after_each(timeouts.into_iter());
        let open = calls
            .into_iter()
            .zip(deadlines)
            .map(|((call, timeout), deadline)| Some(OpenCall { call, timeout, deadline }))
            .collect();
        BatchCall {
            router,
            leader: leader.unwrap_or_default(),
            open,
            retry_deadline: Deadline::after(LEADERLESS_PATIENCE),
            replies,
            deadline_timer: None,
            retries: FuturesUnordered::new(),
        }
    }

    /// A handle that cancels one of the calls.
    pub fn canceller(&self, index: usize) -> Canceller {
        self.replies.canceller(index)
    }

    /// Cancels one of the calls. Returns whether it had no reply yet.
    pub fn cancel(&self, index: usize) -> bool {
        self.replies.cancel(index)
    }

    /// The final ones among the replies of the first attempt; the calls of the others are retried.
    fn final_replies(&mut self, replies: Vec<(usize, ReplyResult)>) -> Vec<(usize, ReplyResult)> {
        if replies.iter().all(|(_, reply)| reply.is_ok()) {
            replies.iter().for_each(|(index, _)| self.open[*index] = None);
            return replies;
        }
        replies
            .into_iter()
            .filter_map(|(index, reply)| Some((index, self.final_reply(index, reply)?)))
            .collect()
    }

    fn final_reply(&mut self, index: usize, reply: ReplyResult) -> Option<ReplyResult> {
        // A call that has its reply is not open any more: no call gets two replies.
        let OpenCall { call, timeout, deadline } = self.open[index].take()?;
        let mut retry = RetryState::of_open_call(call, timeout, deadline, self.retry_deadline.min(deadline));
        let reply = retry.final_reply(reply, self.leader, self.router.this);
        if reply.is_none() {
            let router = self.router.clone();
            let (handle, registration) = AbortHandle::new_pair();
            self.replies.try_again(index, handle);
            let attempt = async move { (index, router.retry_after_pause(retry).await) };
            self.retries.push(Abortable::new(Box::pin(attempt), registration));
        }
        reply
    }

    /// Cancels the calls whose deadline has passed and returns their replies; sets the timer for the others.
    fn expire(&mut self) -> Vec<(usize, ReplyResult)> {
        let mut expired = Vec::new();
        // The clock is read once for all calls: there may be a thousand.
        let now = Deadline::after(Duration::ZERO);
        for (index, open) in self.open.iter_mut().enumerate() {
            if open.take_if(|open| open.deadline <= now).is_some() && self.replies.cancel(index) {
                expired.push((index, Err(ReplicaError::DeadlineExceeded)));
            }
        }
        let next = self.open.iter().flatten().map(|open| open.deadline).min();
        self.deadline_timer = next.map(|deadline| Box::pin(deadline.passing()));
        expired
    }

    fn poll_deadlines(&mut self, context: &mut Context<'_>) -> Poll<Vec<(usize, ReplyResult)>> {
        loop {
            if let Some(timer) = &mut self.deadline_timer
                && timer.as_mut().poll(context).is_pending()
            {
                return Poll::Pending;
            }
            let expired = self.expire();
            if !expired.is_empty() {
                return Poll::Ready(expired);
            }
            if self.deadline_timer.is_none() {
                return Poll::Pending;
            }
        }
    }

    fn poll_retries(&mut self, context: &mut Context<'_>) -> Vec<(usize, ReplyResult)> {
        let mut replies = Vec::new();
        while let Poll::Ready(Some(reply)) = self.retries.poll_next_unpin(context) {
            // A cancelled retry has no reply.
            replies.extend(reply);
        }
        replies
    }
}

impl Stream for BatchCall {
    type Item = Vec<(usize, ReplyResult)>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let is_first_attempt_over = loop {
            match self.replies.poll_next_unpin(context) {
                Poll::Ready(Some(replies)) => {
                    let replies = self.final_replies(replies);
                    if !replies.is_empty() {
                        return Poll::Ready(Some(replies));
                    }
                }
                Poll::Ready(None) => break true,
                Poll::Pending => break false,
            }
        };
        let replies = self.poll_retries(context);
        if !replies.is_empty() {
            return Poll::Ready(Some(replies));
        }
        if is_first_attempt_over {
            return if self.retries.is_empty() { Poll::Ready(None) } else { Poll::Pending };
        }
        self.poll_deadlines(context).map(Some)
    }
}
