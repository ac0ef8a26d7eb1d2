//! The state of a call that is retried until a leader decides it: what the reply to one attempt means for the next.

use std::time::Duration;

use tollgate_limiter::{Nanos, RequestId};
use tollgate_replica::{
    call::{Call, ReplicaError, Wait},
    clock::Deadline,
    members::NodeId,
    replies::ReplyResult,
};

use super::{LEADERLESS_PATIENCE, RETRY_PAUSE};

pub(super) struct RetryState {
    pub call: Call,
    /// The client's deadline: the reply is due then.
    pub deadline: Deadline,
    /// Until then the call may wait for a leader, or be retried on another one.
    pub retry_deadline: Deadline,
    /// The leader that the last reply named.
    pub leader_hint: Option<NodeId>,
    /// The reply if no leader decides the call before `retry_deadline`.
    pub refusal_without_leader: ReplicaError,
    timeout: Duration,
    /// The wait in the queue that the client requested.
    wait: Option<Wait>,
    /// What was left of `timeout` when the current attempt began.
    left_at_attempt: Duration,
    is_retry: bool,
}

impl RetryState {
    /// A call that has just arrived.
    pub fn new(call: Call, timeout: Duration) -> RetryState {
        let retry_deadline = Deadline::after(timeout.min(LEADERLESS_PATIENCE));
        RetryState::of_open_call(call, timeout, Deadline::after(timeout), retry_deadline)
    }

    /// A call that may have been sent before, within the same timeout. If it may wait in the queue, it has a request id
    /// since then.
    pub fn of_open_call(
        mut call: Call,
        timeout: Duration,
        deadline: Deadline,
        retry_deadline: Deadline,
    ) -> RetryState {
        call.name_if_waiting(random_id);
        let wait = call.wait();
        RetryState {
            call,
            deadline,
            retry_deadline,
            leader_hint: None,
            refusal_without_leader: ReplicaError::NoLeader,
            timeout,
            wait,
            left_at_attempt: timeout,
            is_retry: false,
        }
    }

    /// Call this just before each attempt. The request keeps its place in the queue: the time since its arrival counts as
    /// waited, the search for a leader included. If that time were computed any earlier, it would be short by what each node
    /// takes to learn who leads, and requests that wait on other nodes would overtake this one.
    pub fn begin_attempt(&mut self) {
        self.leader_hint = None;
        self.left_at_attempt = self.deadline.left();
        let since = self.timeout.saturating_sub(self.left_at_attempt);
        if let Some(wait) = self.wait
            && (self.is_retry || since > RETRY_PAUSE)
        {
            self.call.has_waited(wait, Nanos(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)));
        }
    }

    /// The reply to the client, if this one of that leader is final; otherwise the call is to be retried.
    pub fn final_reply(&mut self, reply: ReplyResult, leader: NodeId, this: NodeId) -> Option<ReplyResult> {
        match reply {
            Err(ReplicaError::NotLeader { leader: other }) => {
                self.leader_hint = other.filter(|other| *other != leader);
            }
            Err(ReplicaError::NoLeader) => {}
            Err(ReplicaError::ShuttingDown) if leader != this => {}
            Err(ReplicaError::DeadlineExceeded) if self.call.is_question() => {
                return Some(Err(ReplicaError::NoAnswer));
            }
            Err(ReplicaError::OutcomeUnknown) if self.call.is_question() => {}
            Err(ReplicaError::OutcomeUnknown) if self.call.is_repeatable() => {
                self.refusal_without_leader = ReplicaError::OutcomeUnknown;
                self.call.count_attempt();
            }
            // These say that this attempt did nothing; what an earlier attempt did is as unknown as before.
            Err(
                ReplicaError::Overloaded { .. }
                | ReplicaError::StorageFull
                | ReplicaError::ShuttingDown
                | ReplicaError::TokenEnded
                | ReplicaError::NotPermitted { .. }
                | ReplicaError::QueueFull { .. },
            ) if self.refusal_without_leader == ReplicaError::OutcomeUnknown => {
                return Some(Err(ReplicaError::OutcomeUnknown));
            }
            reply => return Some(reply),
        }
        self.is_retry = true;
        self.extend_retry_deadline();
        None
    }

    /// If a leader had the waiting request for a while, that leader was reachable: the time without a leader starts now.
    fn extend_retry_deadline(&mut self) {
        let left = self.deadline.left();
        if self.wait.is_some() && self.left_at_attempt.saturating_sub(left) > RETRY_PAUSE {
            self.retry_deadline = Deadline::after(left.min(LEADERLESS_PATIENCE));
        }
    }
}

/// 128 random bits: no two requests have the same.
pub(super) fn random_id() -> RequestId {
    let id = format!("{:032x}", rand::random::<u128>());
    RequestId::new(&id).expect("32 hexadecimal digits are a request id")
}
