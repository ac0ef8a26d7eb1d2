//! Forwards calls to the leader, which is this node or another one, so that clients can call any node.
//!
//! The router hides the search for the leader. It tries the leader that a reply names, and waits for
//! elections to end. It retries a call that had no effect, or that is safe to repeat. If the leader is lost
//! during a call that is not safe to repeat, the router returns [`ReplicaError::OutcomeUnknown`].
//!
//! The leader is likely to change while a request waits in the queue. A retry states the time that the
//! request has waited, so that it keeps its place in the queue. If the client gave no request id, the router
//! generates one, so that such a request can always be retried.

mod batch;
mod routed_call;

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use futures_util::StreamExt;
use tokio::sync::watch;
use tollgate_limiter::{LogVersion, PermitId};
use tollgate_monitor::Figures;
use tollgate_replica::{
    backup::StateCopy,
    call::{Call, ReplicaError, Reply},
    handle::{ReplicaHandle, Status},
    members::NodeId,
    replies::{Replies, ReplyResult},
};
use tollgate_runtime::clock::Deadline;

pub use self::{
    batch::{CompletedCall, RoutedBatch},
    routed_call::RoutedCall,
};
use crate::{actor, bearer::Rights};

/// How long a call may spend finding a leader, counted from its arrival at this node.
///
/// If the cluster has no quorum, the call fails after this time, even if its deadline is later. If the leader
/// is lost while a permit request waits in its queue, this time starts again.
pub const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before a retry. It is short compared with an election, but prevents a busy loop if two nodes
/// each name the other as the leader.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The id of a call that is routed alone. Ids only tell apart the calls of a batch or a stream.
const SINGLE_CALL_ID: u64 = 0;

/// Forwards calls to the replicas of other nodes.
pub trait Forward: Send + Sync {
    /// Forwards calls to another node, in this order. Dropping the replies cancels the calls on that node.
    ///
    /// A call fails with `NotLeader`, naming no other leader, if there is no connection; it then had no
    /// effect. It fails with `OutcomeUnknown` if the connection or that node's leadership is lost while the
    /// call is in flight.
    fn forward(&self, to: NodeId, calls: Vec<Call>) -> Replies;
}

/// Sends calls to the leader. Cheap to clone.
#[derive(Clone)]
pub struct Router {
    own_id: NodeId,
    replica: ReplicaHandle,
    status: watch::Receiver<Status>,
    others: Arc<dyn Forward>,
}

impl Router {
    /// Creates a router for the node with id `own_id`.
    pub fn new(own_id: NodeId, replica: ReplicaHandle, others: Arc<dyn Forward>) -> Router {
        Router { own_id, status: replica.status(), replica, others }
    }

    /// Sends a call to the leader, and waits up to `timeout` for the reply. Dropping the future cancels the
    /// call, and an undelivered grant is given back.
    ///
    /// # Errors
    ///
    /// Any [`ReplicaError`] except `NotLeader`, which the router handles. It is [`ReplicaError::NoLeader`] if
    /// no leader is found within [`LEADERLESS_TIMEOUT`], [`ReplicaError::DeadlineExceeded`] if the timeout
    /// expires while a leader has the call, and [`ReplicaError::OutcomeUnknown`] if the leader is lost and
    /// the call is not safe to repeat.
    pub async fn call(&self, call: Call, timeout: Duration) -> ReplyResult {
        self.route(&mut RoutedCall::new(SINGLE_CALL_ID, call, Deadline::now(), timeout)).await
    }

    /// Sends calls to the leader in one batch, in this order. Each gets the reply that [`Router::call`] would
    /// return, within its own timeout, as soon as it is decided. Dropping the batch cancels the calls that
    /// are open.
    pub fn call_batch(&self, calls: Vec<RoutedCall>) -> RoutedBatch {
        RoutedBatch::send(self.clone(), calls)
    }

    /// Returns a permit to the current leader, because its grant could not be delivered to the client.
    pub fn give_back(&self, permit: PermitId) {
        self.replica.give_back(permit);
    }

    /// A copy of this node's own state. `None` if its replica has ended.
    pub async fn copy_state(&self) -> Option<StateCopy> {
        self.replica.copy_state().await
    }

    /// Returns the usage of all resources from this node's own state. Blocks the thread: see
    /// [`ReplicaHandle::figures`].
    pub fn local_figures(&self) -> Option<Figures> {
        self.replica.figures()
    }

    /// Sends a call to this node's own replica, even if another node leads.
    ///
    /// # Errors
    ///
    /// Every [`ReplicaError`]; `NotLeader` for a call that only a leader can answer.
    pub async fn call_here(&self, call: Call, timeout: Duration) -> ReplyResult {
        with_deadline(Deadline::after(timeout), self.send(self.own_id, vec![call]).single_reply()).await
    }

    /// Sends calls to this node's own replica in one batch. A call that fails or is not answered in time
    /// yields `None`.
    pub async fn call_all_here(&self, calls: Vec<Call>, timeout: Duration) -> Vec<Option<Reply>> {
        let mut found = vec![None; calls.len()];
        let mut replies = self.send(self.own_id, calls);
        let collect = async {
            while let Some(decided) = replies.next().await {
                for (index, reply) in decided {
                    found[index] = reply.ok();
                }
            }
        };
        Deadline::after(timeout).bound(collect).await;
        found
    }

    /// Sends a call to this node's own replica, and then to the leader if only the leader can answer it.
    ///
    /// # Errors
    ///
    /// As [`Router::call`].
    pub async fn call_local_first(&self, call: Call, timeout: Duration) -> ReplyResult {
        let deadline = Deadline::after(timeout);
        match self.call_here(call.clone(), timeout).await {
            Err(ReplicaError::NotLeader { .. }) => {
                let mut routed = RoutedCall::new(SINGLE_CALL_ID, call, Deadline::now(), deadline.left());
                // Send the call without the caller's token, as in the local attempt. Otherwise the call would
                // need more permissions whenever the leader has to answer it.
                routed.rights = Rights::All;
                self.route(&mut routed).await
            }
            reply => reply,
        }
    }

    /// Sends the call to one leader after another, until there is a final reply.
    ///
    /// # Errors
    ///
    /// As [`Router::call`].
    pub async fn route(&self, call: &mut RoutedCall) -> ReplyResult {
        loop {
            let leader = match self.known_leader() {
                Some(leader) if !call.is_retry => leader,
                // Box this rarely needed future, so that it does not enlarge the future of every call.
                _ => Box::pin(self.find_leader(call)).await.ok_or_else(|| call.error_without_leader())?,
            };
            let replies = self.send(leader, vec![call.begin_attempt(Deadline::now())]);
            let reply = with_deadline(call.deadline(), replies.single_reply()).await;
            if let ControlFlow::Break(reply) = call.end_attempt(reply, leader, self.own_id) {
                return reply;
            }
        }
    }

    /// Finds the leader for the next attempt: the leader that the last reply named, or the leader that this
    /// node knows, or a leader that is elected before the retry deadline. Pauses first if this is a retry.
    async fn find_leader(&self, call: &RoutedCall) -> Option<NodeId> {
        if call.is_retry {
            call.retry_deadline().bound(tokio::time::sleep(RETRY_PAUSE)).await?;
        }
        if let Some(leader) = call.leader_hint.or(self.known_leader()) {
            return Some(leader);
        }
        let mut status = self.status.clone();
        let election = status.wait_for(|status| status.leader.is_some());
        match call.retry_deadline().bound(election).await {
            Some(Ok(status)) => status.leader,
            // The replica has stopped, or the deadline has passed.
            Some(Err(_)) | None => None,
        }
    }

    fn known_leader(&self) -> Option<NodeId> {
        self.status.borrow().leader
    }

    /// Sends calls to the node `to`, unless a call needs a newer `LogVersion` than all members support. An
    /// older leader would silently ignore that call's new fields. So the calls then go to this node's own
    /// replica, which responds with an error that names the members to upgrade.
    fn send(&self, to: NodeId, mut calls: Vec<Call>) -> Replies {
        // Attach the sender's identity to calls that the audit log records.
        if calls.iter().any(Call::is_audited) {
            calls = calls.into_iter().map(actor::attach_actor).collect();
        }

        if to == self.own_id || calls.iter().any(|call| self.needs_upgrade(call)) {
            self.replica.call_batch(calls)
        } else {
            self.others.forward(to, calls)
        }
    }

    /// Whether the call needs a newer log version than the cluster uses.
    fn needs_upgrade(&self, call: &Call) -> bool {
        let needed = call.required_log_version();
        // Every member supports `OLDEST_PEER`, so most calls need not lock the status.
        needed > LogVersion::OLDEST_PEER && needed > self.status.borrow().log_version
    }
}

async fn with_deadline(deadline: Deadline, reply: impl Future<Output = ReplyResult>) -> ReplyResult {
    deadline.bound(reply).await.unwrap_or(Err(ReplicaError::DeadlineExceeded))
}

#[cfg(test)]
mod tests;
