//! Receives each new call, and passes it to the part of the replica that handles it.
//!
//! Any node answers a few kinds of call, and the others need the leader. The leader authorises the call, and notes its caller for
//! the audit log. A command, such as a permit request, then waits for the next log entry. A query waits until a quorum has
//! confirmed that this node still leads.
//!
//! An `OpenCall<C>` accompanies each call until its reply, which goes to the caller `C`. A call may arrive inside two wrappers:
//! `OfActor` names its sender for the audit log, and `OfToken` names its access token.
//!
//! `seeded_bug!` is false unless a test enables that deliberate bug, to check that the bug is detected.

use tollgate_limiter::{Command, LogVersion, Nanos, Retries, TokenId, seeded_bug};
use tollgate_runtime::clock::ClockReading;

use super::{Replica, attribution, reads::Read};
use crate::call::{Call, OpenCall, ReplicaError, Reply, Worker};

impl<C> Replica<C> {
    /// Handles a new call by queueing or rejecting it. Commands are proposed later, by [`Replica::flush`].
    pub(super) fn handle_call(&mut self, call: Call, open: OpenCall<C>, now: ClockReading) {
        let (call, actor) = attribution::split_actor(call);
        // First handle the calls that any node can answer, whether or not it is the leader.
        if let Some(reply) = self.answer_locally(&call, now) {
            return self.reply(open.caller, Ok(reply));
        }
        // A client's counts of failed tasks and batched records go to this node's metrics.
        if call.counts_work() {
            return self.count_work(call, open.caller, now.wall);
        }
        if let Err(refusal) = self.check_can_serve(&call) {
            return self.reply(open.caller, Err(refusal));
        }

        let (allowed, token) = match call {
            Call::OfToken { token, call } => (self.authorise(token, *call, now.wall), Some(token)),
            call => (Ok(call), None),
        };
        match allowed {
            Ok(call) => {
                let call = self.normalise_operation_names(call);
                self.record_actor(&call, open.number, actor, token);
                self.dispatch_call(call, token, open, now);
            }
            // A deposed leader may not know the newest tokens, so the rejection waits until a quorum confirms this leader.
            Err(refused) => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.reads.queue(Read::Refused(refused), open.caller);
                }
            }
        }
    }

    /// Checks that the log version supports the call, and that this node is serving as the leader.
    fn check_can_serve(&self, call: &Call) -> Result<(), ReplicaError> {
        self.check_log_version_allows(call)?;
        if self.is_shutting_down {
            return Err(ReplicaError::ShuttingDown);
        }
        if !self.is_serving() {
            return Err(ReplicaError::NotLeader { leader: self.known_leader() });
        }
        Ok(())
    }

    /// Executes or queues an authorised call on the leader.
    fn dispatch_call(
        &mut self,
        call: Call,
        token: Option<TokenId>,
        mut open: OpenCall<C>,
        now: ClockReading,
    ) {
        let Some(leadership) = &mut self.leadership else { return };
        let team = token.map(|id| self.machine.limiter().tokens().team(id));
        match call {
            Call::Heartbeat(heartbeat) => {
                let worker = Worker { team, session: heartbeat.session };
                self.receive_heartbeat(&worker, &heartbeat.permits, now);
                self.reply(open.caller, Ok(Reply::HeartbeatReceived));
            }
            Call::Query(query) => leadership.reads.queue(Read::Query(query, token), open.caller),
            Call::ReportProxy(report) => {
                self.receive_proxy_report(*report, token, open.caller, now.monotonic)
            }
            Call::AskProxies(request) => {
                let is_queued = leadership.proxies.queue_request(&request, now.monotonic);
                self.reply(open.caller, Ok(Reply::ProxiesAsked(is_queued)));
            }
            // Allow a leadership transfer even when disk space is low: it writes nothing to this disk, and moves the load to a
            // node with space.
            Call::TransferLeadership(to) => self.transfer_leadership(to, open.caller),
            // All remaining calls write to the log.
            _ if self.disk_is_low => self.reply(open.caller, Err(ReplicaError::StorageFull)),
            Call::Command { command: Command::Release(release), .. }
                if seeded_bug!("release-answered-on-arrival") =>
            {
                leadership.command_queue.push_own(Command::Release(release));
                let result = Ok(tollgate_limiter::CommandOutcome::Released(Nanos::ZERO, Retries::Allowed));
                self.reply(open.caller, Ok(Reply::Command { result: Box::new(result), waited: Nanos::ZERO }));
            }
            Call::Command { command, attempt, wait, session } => {
                open.token = token;
                open.is_retry = attempt > 1;
                if let Some(wait) = wait {
                    open.begin_wait(wait, now.monotonic);
                    leadership.waiters.open.track_outside_queue(open.number, team);
                    if let Command::Acquire(acquire) = &command
                        && !wait.asks_again
                        && !open.is_retry
                    {
                        self.delays.record_readiness_to_wait(acquire);
                    }
                }
                let worker = session.map(|session| Worker { team, session });
                self.queue_client_command(command, worker, open, now);
            }
            // These variants cannot occur here: `handle_call` has unwrapped `OfToken` and `OfActor`, and has handled
            // `CountWork`. If a malformed call nests its wrappers, it is rejected like a call with an invalid token.
            Call::OfToken { .. } | Call::OfActor { .. } | Call::CountWork(_) => {
                self.reply(open.caller, Err(ReplicaError::TokenEnded))
            }
            Call::AddMember(member) => self.add_member(member, open.caller),
            // Unlike `AddMember`, this adds a node that has no id yet.
            Call::Admit(member) => self.admit(member, open.caller),
            Call::MoveMember(member) => self.move_member(member, open.caller),
            Call::RemoveMember(id) => self.remove_member(id, open.caller),
            Call::RegisterIncarnation { id, incarnation } => {
                self.register_incarnation(id, incarnation, Some(open.caller))
            }
        }
    }

    /// Queues a client's command for the next log entry, and records that its worker is alive.
    fn queue_client_command(
        &mut self,
        mut command: Command,
        worker: Option<Worker>,
        mut open: OpenCall<C>,
        now: ClockReading,
    ) {
        // Until all members support sessions, heartbeats are rejected, so every worker would seem silent.
        let has_sessions = self.machine.log_version() >= LogVersion::WORKER_HEARTBEATS;
        let worker = if has_sessions { worker } else { None };
        open.worker.clone_from(&worker);
        if let Some(worker) = &worker {
            self.watch_for_shutdown(worker, &mut command, open.is_retry, now.monotonic);
        }
        let Some(leadership) = &mut self.leadership else { return };
        leadership.command_queue.push_for_client(command, open);
        // A request shows that its worker is alive, like a heartbeat that lists no permits.
        if let Some(worker) = worker {
            self.receive_heartbeat(&worker, &[], now);
        }
    }
}
