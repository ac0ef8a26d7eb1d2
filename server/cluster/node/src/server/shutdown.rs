//! Runs a node until it is asked to stop, and shuts it down.
//!
//! First the node drains: it reports that it is not ready and transfers leadership, but keeps serving until
//! load balancers have noticed. Then it closes its client port and finishes the calls in flight. The replica
//! stops last.

use std::{future, time::Duration};

use tokio::time::{sleep, timeout};
use tollgate_replica::{
    call::{Call, MemberChange, Reply},
    handle::ReplicaHandle,
    members::NodeId,
};
use tracing::{info, warn};

use super::{Server, ServerError, error::unexpected_exit_error};
use crate::node::Node;

/// How long the transfer of leadership to another node may take.
const TRANSFER_MAX: Duration = Duration::from_secs(2);

/// How long calls in flight may take to finish at shutdown. Then they are aborted, and their clients retry on
/// other nodes.
const CLOSE_MAX: Duration = Duration::from_secs(5);

/// How long connections from other nodes may take to close at shutdown.
const PEERS_CLOSE_MAX: Duration = Duration::from_secs(1);

/// As the target of a leadership transfer, lets the leader choose its successor.
const ANY_SUCCESSOR: NodeId = 0;

impl Server {
    /// Serves until `stop` completes, then drains and shuts down gracefully.
    ///
    /// # Errors
    ///
    /// Fails on a fatal error. The process must then exit, and must not retry.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), ServerError> {
        self.run_until(stop, future::pending()).await
    }

    /// Like `run`, but if the future `skip_drain` completes, shuts down without waiting any longer for load
    /// balancers to notice.
    pub async fn run_until(
        mut self,
        stop: impl Future<Output = ()>,
        skip_drain: impl Future<Output = ()>,
    ) -> Result<(), ServerError> {
        let node = self.node.clone();
        let replica = self.replica.clone();
        let drain_time = self.drain_time;
        let drained = async move {
            stop.await;
            drain(&node, &replica, drain_time, skip_drain).await;
        };
        tokio::select! {
            () = drained => self.shut_down().await,
            ended = &mut self.running.task => Err(unexpected_exit_error(ended)),
            Some(expelled) = self.expelled.recv() => Err(expelled.into()),
            // A configured peer belongs to another cluster, and both clusters would grant the full limits.
            Ok(Some(peer_address)) = &mut self.conflict_search => {
                self.shut_down().await.and(Err(ServerError::SecondCluster(peer_address)))
            }
        }
    }

    async fn shut_down(self) -> Result<(), ServerError> {
        info!("shutting down");
        self.node.stopping.cancel();
        // Transfer leadership again, because this node may have been re-elected while it waited for load
        // balancers to notice the shutdown.
        transfer_leadership(&self.node, &self.replica).await;
        if !self.ports.client.close(CLOSE_MAX).await {
            warn!("aborting the calls that are still in flight after {CLOSE_MAX:?}");
        }
        let ended = timeout(CLOSE_MAX, self.running.shut_down()).await;
        self.transport.close();
        self.ports.peer.close(PEERS_CLOSE_MAX).await;
        match ended {
            Ok(Ok(replica_result)) => replica_result?,
            Ok(Err(join_error)) => return Err(ServerError::ReplicaGone(join_error.to_string())),
            Err(_timed_out) => warn!("aborting the replica, which is still busy after {CLOSE_MAX:?}"),
        }
        info!("shut down");
        Ok(())
    }
}

/// Reports the node as not ready and transfers leadership, while serving for `drain_time` or until
/// `skip_drain` completes.
async fn drain(
    node: &Node,
    replica: &ReplicaHandle,
    drain_time: Duration,
    skip_drain: impl Future<Output = ()>,
) {
    if drain_time.is_zero() {
        return;
    }
    info!("draining for {drain_time:?}: not ready, but still serving; a second signal stops the node now");
    // Cancelling this token begins the drain: readiness probes fail from now on.
    node.draining.cancel();
    let waited = async {
        tokio::select! {
            () = sleep(drain_time) => {}
            () = skip_drain => {}
        }
    };
    tokio::join!(waited, transfer_leadership(node, replica));
}

/// Transfers leadership while calls are still served, so that they need not wait for an election.
async fn transfer_leadership(node: &Node, replica: &ReplicaHandle) {
    let status = node.status.borrow().clone();
    if status.leader != Some(node.id) || status.members.by_id.len() < 2 {
        return;
    }

    let reason = match timeout(TRANSFER_MAX, replica.call(Call::TransferLeadership(ANY_SUCCESSOR))).await {
        Ok(Ok(Reply::Changed(Ok(MemberChange::Transferred(to))))) => {
            info!(to, "leadership handed over");
            return;
        }
        Ok(Ok(Reply::Changed(Err(refusal)))) => refusal.to_string(),
        Ok(Err(refusal)) => refusal.to_string(),
        _ => format!("no answer within {TRANSFER_MAX:?}"),
    };
    warn!(reason, "leadership could not be handed over; the other nodes will elect a new leader");
}
