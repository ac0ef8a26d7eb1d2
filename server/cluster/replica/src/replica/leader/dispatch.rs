//! Authorises each call that needs the leader, notes its caller for the audit log, and passes it to the code
//! that handles it.
//!
//! A command, such as a permit request, goes to the scheduler. A query waits until a quorum has
//! confirmed that this node still leads.

use tollgate_history::audit::Actor;
use tollgate_limiter::{Command, TokenId, WallTime};
use tollgate_runtime::clock::ClockReading;
use tollgate_scheduler::{OperationNames, Submission};

use super::{Leader, attribution::audited_actor, closing::check_may_open, reads::Read};
use crate::{
    call::{Call, OpenCall, Query, ReplicaError, Reply},
    observer::Observation,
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
            Ok(mut call) => {
                if matches!(call, Call::Command { command: Command::OpenCluster, .. })
                    && let Err(refusal) = check_may_open(node)
                {
                    return self.reject_once_confirmed(Box::new(Err(refusal)), open.caller);
                }
                normalise_operation_names(node, &mut call);
                let actor = audited_actor(node, &call, actor, token);
                self.dispatch_call(node, call, token, actor, open, now);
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
            let share = self.scheduler.check_share_of_queue(id, node.machine.limiter());
            share.map_err(|full| Box::new(Err(full.into())))?;
        }
        Ok(call)
    }

    /// Executes or queues an authorised call.
    fn dispatch_call(
        &mut self,
        node: &mut ReplicaState<C>,
        call: Call,
        token: Option<TokenId>,
        actor: Option<Box<Actor>>,
        open: OpenCall<C>,
        now: ClockReading,
    ) {
        match call {
            Call::Heartbeat(heartbeat) => {
                let context = node.context(node.queue_time(now));
                self.scheduler.heartbeat(token, heartbeat.session, &heartbeat.permits, context);
                self.send_exits(node, now.monotonic);
                node.reply(open.caller, Ok(Reply::HeartbeatReceived));
            }
            Call::Query(query) => self.reads.queue(Read::Query(query, token), open.caller),
            Call::ReportProxy(report) => {
                let reply = self.receive_proxy_report(node, *report, token, now.monotonic);
                node.reply(open.caller, reply);
            }
            Call::AskProxies(request) => {
                if node.monitor.ask_proxies(&request, now.monotonic) {
                    node.reply(open.caller, Ok(Reply::ProxiesAsked(true)));
                } else {
                    self.reject_once_confirmed(Box::new(Ok(Reply::ProxiesAsked(false))), open.caller);
                }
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
                let OpenCall { number, caller } = open;
                let submission = Submission { number, caller, command, attempt, wait, session, token, actor };
                self.scheduler.submit(submission, node.context(node.queue_time(now)));
                self.send_exits(node, now.monotonic);
            }
            // These variants cannot occur here: `OfToken` and `OfActor` are already unwrapped, and any node
            // handles `CountWork`. If a malformed call nests its wrappers, it is rejected like a call with an
            // invalid token.
            Call::OfToken { .. } | Call::OfActor { .. } | Call::CountWork(_) => {
                node.reply(open.caller, Err(ReplicaError::TokenEnded))
            }
            Call::AddMember(member) => {
                self.attribute_change(node, actor).add_member(node, member, open.caller)
            }
            // Unlike `AddMember`, this adds a node that has no id yet.
            Call::Admit(member) => self.attribute_change(node, actor).admit(node, member, open.caller),
            Call::MoveMember(member) => {
                self.attribute_change(node, actor).move_member(node, member, open.caller)
            }
            Call::RemoveMember(id) => self.attribute_change(node, actor).remove_member(node, id, open.caller),
            Call::RegisterIncarnation { id, incarnation } => {
                self.register_incarnation(node, id, incarnation, Some(open.caller))
            }
        }
    }
}

/// Gives the operations of a call their defined spelling, and reports the unknown operations.
fn normalise_operation_names<C>(node: &mut ReplicaState<C>, call: &mut Call) {
    let names = OperationNames::new(node.machine.limiter(), &node.config.default_labels);
    let unknown = match call {
        Call::Command { command, .. } => names.normalise_command(command),
        Call::Query(Query::Estimate(work)) => names.normalise_work(work),
        _ => return,
    };
    for operation in unknown {
        node.observe(Observation::UnknownOperation(operation));
    }
}
