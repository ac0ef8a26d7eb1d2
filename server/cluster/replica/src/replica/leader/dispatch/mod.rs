//! Authorises each call that needs the leader, notes its caller for the audit log, and passes it to the code
//! that handles it.
//!
//! A command, such as a permit request, then waits for the next log entry. A query waits until a quorum has
//! confirmed that this node still leads.

mod operation_names;

use tollgate_history::audit::Actor;
use tollgate_limiter::{Command, TokenId, WallTime};
use tollgate_queue::MAX_WAITERS;
use tollgate_runtime::clock::ClockReading;

use self::operation_names::normalise_operation_names;
use super::{Leader, closing::check_may_open, reads::Read, waiting::queue_full};
use crate::{
    call::{Call, FullQueue, OpenCall, ReplicaError, Reply, Worker},
    replica::{access::EarlyReply, node::ReplicaState},
};

impl<C> Leader<C> {
    /// Queues or rejects a new call. `actor` is its sender, for the audit log.
    pub fn handle_call(
        &mut self,
        node: &mut ReplicaState<C>,
        call: Call,
        actor: Option<Box<Actor>>,
        open: OpenCall<C>,
        now: ClockReading,
    ) {
        let (allowed, token) = match call {
            Call::OfToken { token, call } => (self.authorise(node, token, *call, now.wall), Some(token)),
            call => (Ok(call), None),
        };
        match allowed {
            Ok(call) => {
                if matches!(call, Call::Command { command: Command::OpenCluster, .. })
                    && let Err(refusal) = check_may_open(node)
                {
                    return node.reply(open.caller, Err(refusal));
                }
                let call = normalise_operation_names(node, call);
                self.record_actor(node, &call, open.number, actor, token);
                self.dispatch_call(node, call, token, open, now);
            }
            Err(rejection) => self.reject_once_confirmed(rejection, open.caller),
        }
    }

    /// Authorises a call for the token `id`. Also rejects a request that may wait if its team already fills
    /// its share of the waiting queue.
    fn authorise(
        &self,
        node: &ReplicaState<C>,
        id: TokenId,
        call: Call,
        now: WallTime,
    ) -> Result<Call, EarlyReply> {
        let call = node.access().authorise(id, call, now)?;
        if call.wait().is_some() {
            let limiter = node.machine.limiter();
            let team = limiter.tokens().team(id);
            let max = limiter.share(Some(team), MAX_WAITERS as u64);
            if self.waiters.open.count(team) >= max {
                return Err(Box::new(Err(queue_full(FullQueue::Token, max))));
            }
        }
        Ok(call)
    }

    /// Executes or queues an authorised call.
    fn dispatch_call(
        &mut self,
        node: &mut ReplicaState<C>,
        call: Call,
        token: Option<TokenId>,
        mut open: OpenCall<C>,
        now: ClockReading,
    ) {
        let team = token.map(|id| node.machine.limiter().tokens().team(id));
        match call {
            Call::Heartbeat(heartbeat) => {
                let worker = Worker { team, session: heartbeat.session };
                self.receive_heartbeat(node, &worker, &heartbeat.permits, now);
                node.reply(open.caller, Ok(Reply::HeartbeatReceived));
            }
            Call::Query(query) => self.reads.queue(Read::Query(query, token), open.caller),
            Call::ReportProxy(report) => {
                let reply = self.receive_proxy_report(node, *report, token, now.monotonic);
                node.reply(open.caller, reply);
            }
            Call::AskProxies(request) => {
                let is_queued = node.monitor.ask_proxies(&request, now.monotonic);
                node.reply(open.caller, Ok(Reply::ProxiesAsked(is_queued)));
            }
            // Allow a leadership transfer even when disk space is low: it writes nothing to this disk, and
            // moves the load to a node with space.
            Call::TransferLeadership(to) => {
                let to = (to != raft::INVALID_ID).then_some(to);
                self.transfer_leadership(node, to, open.caller)
            }
            // All remaining calls write to the log.
            _ if node.disk_is_low => node.reply(open.caller, Err(ReplicaError::StorageFull)),
            Call::Command { command, attempt, wait, session } => {
                let begins_wait = attempt <= 1 && wait.is_some_and(|wait| !wait.asks_again);
                node.monitor.record_arrival(&command, begins_wait);
                open.token = token;
                open.is_retry = attempt > 1;
                open.attempt = attempt;
                if let Some(wait) = wait {
                    open.begin_wait(wait, now.monotonic);
                    self.waiters.open.track_outside_queue(open.number, team);
                }
                let worker = session.map(|session| Worker { team, session });
                self.queue_client_command(node, command, worker, open, now);
            }
            // These variants cannot occur here: `OfToken` and `OfActor` are already unwrapped, and any node
            // handles `CountWork`. If a malformed call nests its wrappers, it is rejected like a call with an
            // invalid token.
            Call::OfToken { .. } | Call::OfActor { .. } | Call::CountWork(_) => {
                node.reply(open.caller, Err(ReplicaError::TokenEnded))
            }
            Call::AddMember(member) => self.add_member(node, member, open.caller),
            // Unlike `AddMember`, this adds a node that has no id yet.
            Call::Admit(member) => self.admit(node, member, open.caller),
            Call::MoveMember(member) => self.move_member(node, member, open.caller),
            Call::RemoveMember(id) => self.remove_member(node, id, open.caller),
            Call::RegisterIncarnation { id, incarnation } => {
                self.register_incarnation(node, id, incarnation, Some(open.caller))
            }
        }
    }

    /// Queues a client's command for the next log entry, and records that its worker is alive.
    fn queue_client_command(
        &mut self,
        node: &mut ReplicaState<C>,
        command: Command,
        worker: Option<Worker>,
        mut open: OpenCall<C>,
        now: ClockReading,
    ) {
        open.worker.clone_from(&worker);
        self.command_queue.push_for_client(command, open);
        // A request shows that its worker is alive, like a heartbeat that lists no permits.
        if let Some(worker) = worker {
            self.receive_heartbeat(node, &worker, &[], now);
        }
    }
}
