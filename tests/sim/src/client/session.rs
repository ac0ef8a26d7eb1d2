//! Workers with a session. They send heartbeats, and at random times they stop the heartbeats, freeze or die.
//!
//! A session identifies one run of a worker's process. `Client::process` is `None` for a client without a
//! session.

use tollgate_limiter::{Nanos, SessionId};
use tollgate_replica::{
    call::{Heartbeat, ReplicaError, Reply},
    members::NodeId,
};

use super::{Actions, AttemptId, Client, ClientContext, Task};
use crate::{coverage::Coverage, history::ClientId};

const HEARTBEAT_EVERY: Nanos = Nanos::from_secs(1);

/// An outgoing heartbeat.
#[derive(Clone, Debug)]
pub struct SentHeartbeat {
    /// Identifies the heartbeat among the client's attempts.
    pub attempt_id: AttemptId,
    /// The destination node.
    pub to: NodeId,
    /// The session and the permits that it holds.
    pub heartbeat: Heartbeat,
}

/// The state of a worker's process.
#[derive(Debug)]
pub(super) struct WorkerProcess {
    pub session: SessionId,
    /// Until this time, the worker is too busy to do anything.
    pub frozen_until: Nanos,
    /// Until this time, the worker sends no heartbeats and no new requests, but finishes its calls.
    pub silent_until: Nanos,
    /// How often the worker has died. It makes each session id unique.
    restarts: u64,
    /// The attempt id of the last heartbeat.
    pub last_heartbeat: AttemptId,
}

impl WorkerProcess {
    fn new(client: ClientId, restarts: u64) -> WorkerProcess {
        let session =
            SessionId::new(&format!("session-{client:04}-{restarts:04}")).expect("a valid session id");
        WorkerProcess {
            session,
            frozen_until: Nanos::ZERO,
            silent_until: Nanos::ZERO,
            restarts,
            last_heartbeat: 0,
        }
    }
}

impl Client {
    /// Starts the worker's process with a new session.
    pub(super) fn start_session(&mut self, at: Nanos) {
        let restarts = self.process.as_ref().map_or(0, |process| process.restarts + 1);
        self.process = Some(WorkerProcess::new(self.number, restarts));
        self.schedule(at + HEARTBEAT_EVERY, Task::Heartbeat);
        self.schedule_worker_fault(at);
    }

    pub(super) fn restart(&mut self, at: Nanos) {
        self.schedule(at, Task::Request);
        self.start_session(at);
    }

    /// The id of the next request. The checkers read the session from it. `None` if the client has no
    /// session.
    ///
    /// A few ids begin with `plain-`. Their permits are not tied to one vendor call, and keep their slots if
    /// the worker falls silent.
    pub(super) fn draw_request_id_in_session(&mut self) -> Option<String> {
        let session = self.process.as_ref()?.session.clone();
        let kind = if self.chance_per_mille(20) { "plain-" } else { "" };
        Some(format!("{kind}{session}-{}", self.request_count))
    }

    pub(super) fn send_heartbeat(&mut self, context: ClientContext, actions: &mut Actions) {
        self.schedule(context.now + HEARTBEAT_EVERY, Task::Heartbeat);
        let Some(process) = self.process.as_mut().filter(|process| process.silent_until <= context.now)
        else {
            return;
        };
        self.last_attempt_id += 1;
        process.last_heartbeat = self.last_attempt_id;
        let heartbeat =
            Heartbeat { session: process.session.clone(), permits: self.held.keys().copied().collect() };
        let to =
            if context.nodes.contains(&self.leader) { self.leader } else { *self.random.pick(context.nodes) };
        actions.heartbeats.push(SentHeartbeat { attempt_id: self.last_attempt_id, to, heartbeat });
    }

    /// Chooses the node for the next heartbeat, from the reply to the last one.
    pub(super) fn handle_heartbeat_reply(
        &mut self,
        context: ClientContext,
        result: &Result<Reply, ReplicaError>,
    ) {
        match result {
            Ok(_) => {}
            Err(ReplicaError::NotLeader { leader: Some(leader) }) => self.leader = *leader,
            Err(_) => self.leader = *self.random.pick(context.nodes),
        }
    }

    /// Stops the worker's heartbeats for a while, freezes the worker, or kills it.
    pub(super) fn inject_worker_fault(&mut self, now: Nanos, actions: &mut Actions, coverage: &mut Coverage) {
        // A worker with long calls stays away for long enough to lose their slots, but often returns before
        // they end.
        let (shortest_ms, longest_ms) = if self.mixes_calls() { (5_000, 9_000) } else { (1_000, 12_000) };
        let until = now + Nanos::from_millis(self.random.between(shortest_ms, longest_ms));
        if self.mixes_calls() && self.chance_per_mille(250) {
            coverage.hit("worker shut down");
            return self.shut_down(now, until, actions);
        }
        let Some(process) = &mut self.process else { return };
        match self.random.below(3) {
            0 => {
                coverage.hit("worker fell silent");
                process.silent_until = until;
            }
            1 => {
                coverage.hit("worker was busy");
                process.frozen_until = until;
            }
            _ => {
                // Its machine is lost, so the nodes see none of its requests cancelled.
                coverage.hit("worker died");
                self.held.clear();
                self.tasks.clear();
                self.awaiting_reply.clear();
                return self.restart(until);
            }
        }
        self.schedule_worker_fault(until);
    }

    fn schedule_worker_fault(&mut self, after: Nanos) {
        // Such a worker has its faults during long calls.
        if self.mixes_calls() {
            return;
        }
        let healthy_for = Nanos::from_millis(self.random.between(2_000, 20_000));
        self.schedule(after + healthy_for, Task::InjectFault);
    }
}
