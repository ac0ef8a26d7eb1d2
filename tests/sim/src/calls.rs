//! Carries calls to nodes, and replies back to the callers.
//!
//! Either message can be lost, and either side can go away before the other notices.
//!
//! A call here is an RPC to a Tollgate node, not a request to a vendor. Its normal path has four steps, with
//! simulated time between them: `send_call`, `receive_call`, `on_node_reply` and `deliver_reply`. If the
//! sender gives up first (`time_out_call`), the node learns of that later (`deliver_cancellation`).
//!
//! Each attempt of a command is one operation (`op`) in the history.

use std::{collections::BTreeMap, fmt};

use tollgate_limiter::{CallTarget, Nanos, PermitId};
use tollgate_replica::{
    call::{Call, CallNumber, MemberRefusal, OpenCall, Query, ReplicaError, Reply},
    members::NodeId,
    replica::Event,
};

use crate::history::{self, OpId};

use super::{
    client::{Attempt, AttemptId},
    events::SimEvent,
    simulation::Simulation,
    trace_format::{describe_call, describe_result},
};

/// The operator's client id in the history. Other clients are numbered from 1.
const OPERATOR: history::ClientId = 0;

/// Tags that tell requests from replies in the digest of a run's trace.
const TRACE_REQUEST: u64 = 1;
const TRACE_REPLY: u64 = 2;

/// The sender of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A client's index, and the id of its attempt.
    Client(usize, AttemptId),
    /// The operator.
    Operator,
    /// A node's own transport, which needs no answer.
    Transport,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The history counts clients from 1.
            Caller::Client(index, _) => write!(f, "client {}", index + 1),
            Caller::Operator => write!(f, "operator"),
            Caller::Transport => write!(f, "transport"),
        }
    }
}

/// The calls that the sender or the node still considers to be in flight.
#[derive(Debug, Default)]
pub struct Calls {
    open: BTreeMap<CallNumber, CallInFlight>,
    last_number: CallNumber,
}

#[derive(Debug)]
struct CallInFlight {
    caller: Caller,
    node: NodeId,
    sent_at: Nanos,
    stage: Stage,
    sender: SenderState,
    // The node may queue the call.
    may_wait: bool,
    // The call's operation in the history, if it is recorded there.
    op: Option<OpId>,
    // The network will drop the reply.
    loses_reply: bool,
    // Set if the call queries the feedback rules for this permit.
    rules_query_for: Option<PermitId>,
}

/// How far the request has come.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "every call begins in the largest stage")]
enum Stage {
    InTransit(Call),
    /// The replica has received the call, and has not replied.
    AtNode,
    /// The replica has replied, or its process is down.
    Finished,
}

/// Whether the sender still wants the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SenderState {
    Waiting,
    /// The sender has stopped waiting, but the node does not know that yet.
    GaveUp,
    /// The node knows that the sender has stopped waiting.
    CancelledAtNode,
}

impl CallInFlight {
    fn is_awaited(&self) -> bool {
        self.sender == SenderState::Waiting
    }

    fn is_at(&self, node: NodeId) -> bool {
        self.node == node && matches!(self.stage, Stage::AtNode)
    }
}

impl Calls {
    /// Finds an overdue call: it was sent before `sent_before`, cannot be queued, and `node` has not replied
    /// to it.
    pub(super) fn find_overdue(&self, node: NodeId, sent_before: Nanos) -> Option<CallNumber> {
        let is_overdue =
            |open: &CallInFlight| open.is_at(node) && !open.may_wait && open.sent_at < sent_before;
        self.open.iter().find(|(_, open)| is_overdue(open)).map(|(number, _)| *number)
    }
}

impl Simulation {
    /// Records a client's request in the history, and sends it.
    pub(super) fn send_attempt(&mut self, index: usize, attempt: Attempt) {
        let client = self.clients[index].number();
        let op = self.history.invoke(self.now, client, attempt.call.clone());
        let wait = attempt.wait();
        // A foreign permit is a permit that this client was never granted.
        if attempt.uses_foreign_permit {
            self.history.foreign_permit_ops.insert(op);
        }
        let call = Call::Command {
            command: attempt.call.command,
            attempt: attempt.call.attempt,
            wait,
            session: attempt.session,
        };
        let call = match self.clients[index].bearer() {
            Some(bearer) => Call::OfToken { token: bearer.token, call: Box::new(call) },
            None => call,
        };
        self.trace.add_to_digest(&[self.now.0, TRACE_REQUEST, client, op, attempt.to]);
        self.trace.log(self.now, || {
            format!("client {client} asks node {}: {} (op {op})", attempt.to, describe_call(&call))
        });
        let number =
            self.send_call(Caller::Client(index, attempt.attempt_id), attempt.to, call, attempt.timeout);
        if let Some(open) = self.calls.open.get_mut(&number) {
            open.op = Some(op);
            open.loses_reply = attempt.loses_reply;
        }
        if attempt.is_cancelled {
            self.coverage.hit("cancelled before the answer");
        }
    }

    /// Sends a call to a node, by scheduling its arrival and its timeout.
    pub(super) fn send_call(
        &mut self,
        caller: Caller,
        node: NodeId,
        call: Call,
        timeout: Nanos,
    ) -> CallNumber {
        self.calls.last_number += 1;
        let number = self.calls.last_number;
        // Record the operator's commands in the history. `send_attempt` records the commands of clients.
        let op = match (caller, &call) {
            (Caller::Operator, Call::Command { command, attempt, .. }) => {
                let call = history::Call { attempt: *attempt, ..history::Call::new(command.clone()) };
                Some(self.history.invoke(self.now, OPERATOR, call))
            }
            _ => None,
        };
        let open = CallInFlight {
            caller,
            node,
            sent_at: self.now,
            may_wait: call.wait().is_some(),
            stage: Stage::InTransit(call),
            sender: SenderState::Waiting,
            op,
            loses_reply: false,
            rules_query_for: None,
        };
        self.calls.open.insert(number, open);
        let arrives_at = self.now + self.draw_client_latency() + self.one_way_delay(number);
        self.event_queue.schedule(arrives_at, SimEvent::CallArrived(number));
        self.event_queue.schedule(self.now + timeout, SimEvent::CallTimedOut(number));
        number
    }

    /// Passes a call that has arrived to the node's replica.
    pub(super) fn receive_call(&mut self, number: CallNumber) {
        let Some(open) = self.calls.open.get_mut(&number) else { return };
        let Stage::InTransit(call) = std::mem::replace(&mut open.stage, Stage::AtNode) else {
            unreachable!("a call arrives only once")
        };
        let node = open.node;
        let op = open.op;
        if open.sender == SenderState::CancelledAtNode {
            self.calls.open.remove(&number);
            return;
        }
        if self.nodes.get(&node).is_none_or(|node| node.running.is_none()) {
            open.stage = Stage::Finished;
            return self.send_reply(number, Err(ReplicaError::NoLeader));
        }
        if let Call::Query(Query::FeedbackRulesHere(CallTarget::Permit(permit))) = &call {
            open.rules_query_for = Some(*permit);
        }
        if let Some(op) = op {
            self.history.arrive(self.now, op, node);
        }
        self.record_session_activity(node, &call, op);
        let reply_to = number;
        self.deliver_to_replica(node, Event::Call(call, OpenCall::new(number, reply_to)));
    }

    /// Records a heartbeat or a request of a session, if the node is a leader that accepts it.
    fn record_session_activity(&mut self, node: NodeId, call: &Call, op: Option<OpId>) {
        let session = match call {
            Call::Heartbeat(heartbeat) => &heartbeat.session,
            Call::Command { session: Some(session), .. } => session,
            _ => return,
        };
        let Some(running) = self.running(node) else { return };
        let status = running.replica.status();
        // A node that is low on disk space rejects commands, but accepts heartbeats. Only commands have an
        // operation id.
        let is_command = op.is_some();
        let is_rejected = status.is_shutting_down || (status.disk_is_low && is_command);
        if running.replica.is_serving() && !is_rejected {
            self.history.session_activity.push(history::SessionActivity {
                at: self.now,
                node,
                session: session.clone(),
                op,
            });
        }
    }

    /// Sends a replica's reply back to the caller.
    pub(super) fn on_node_reply(&mut self, number: CallNumber, result: Result<Reply, ReplicaError>) {
        let Some(open) = self.calls.open.get_mut(&number) else { return };
        open.stage = Stage::Finished;
        let node = open.node;
        let is_lost = open.loses_reply;
        // Record which vendor's rules the node has returned for a permit. Skip a client that timed out: it
        // has reported to another node, and may have released the permit since.
        if open.is_awaited()
            && let Some(permit) = open.rules_query_for
        {
            match &result {
                Ok(Reply::FeedbackRules(rules)) => {
                    let at = self.now;
                    let vendor = rules.vendor.clone();
                    self.history.preset_lookups.push(history::PresetLookup { permit, node, at, vendor });
                }
                _ => self.coverage.hit("vendor's answer to a call that the node does not know"),
            }
        }
        let node_sees_a_recipient =
            open.sender != SenderState::CancelledAtNode && open.caller != Caller::Transport;
        if node_sees_a_recipient {
            if !is_lost {
                self.send_reply(number, result);
            }
            return;
        }

        // The sender no longer waits, so give back any permit that was granted.
        self.calls.open.remove(&number);
        if let Some(permit) = result.ok().and_then(|reply| reply.permit_to_give_back()) {
            self.coverage.hit("undelivered grant given back");
            self.deliver_to_replica(node, Event::Undelivered(permit));
        }
    }

    /// The lasting delay of a call's messages, if it belongs to a distant fleet.
    fn one_way_delay(&self, number: CallNumber) -> Nanos {
        let is_distant =
            |consumer| self.history.only_distant_consumer.as_ref().is_none_or(|only| only == consumer);
        match self.calls.open.get(&number).map(|open| open.caller) {
            Some(Caller::Client(index, _))
                if self.clients[index].job().is_some_and(|job| is_distant(job.consumer())) =>
            {
                Nanos(self.history.distance.0 / 2)
            }
            _ => Nanos::ZERO,
        }
    }

    fn send_reply(&mut self, number: CallNumber, result: Result<Reply, ReplicaError>) {
        let arrives_at = self.now + self.draw_client_latency() + self.one_way_delay(number);
        self.event_queue.schedule(arrives_at, SimEvent::ReplyArrived(number, Box::new(result)));
    }

    /// Delivers a reply to its caller, unless the call has timed out.
    pub(super) fn deliver_reply(&mut self, number: CallNumber, result: &Result<Reply, ReplicaError>) {
        let Some(open) = self.calls.open.remove(&number).filter(|open| open.is_awaited()) else { return };
        self.trace.add_to_digest(&[self.now.0, TRACE_REPLY, number]);
        self.trace.add_bytes_to_digest(&tollgate_replica::entry::encode(result));
        if let (Some(op), Some(reply)) = (open.op, history::Reply::from_replica(result)) {
            self.trace
                .log(self.now, || format!("{} hears (op {op}): {}", open.caller, describe_result(result)));
            self.history.reply(self.now, op, reply);
        }
        match open.caller {
            Caller::Client(index, attempt_id) => {
                let nodes = self.node_ids();
                let context = self.client_context(&nodes);
                self.clients[index].on_reply(context, attempt_id, result, &mut self.coverage);
                self.schedule_client(index);
            }
            Caller::Operator => self.deliver_reply_to_operator(result),
            Caller::Transport => {}
        }
    }

    fn deliver_reply_to_operator(&mut self, result: &Result<Reply, ReplicaError>) {
        self.trace.log(self.now, || format!("operator hears: {}", describe_result(result)));
        // A member that was removed must not be reported as one that never existed.
        if let Ok(Reply::Changed(Err(MemberRefusal::NotFound(id)))) = result
            && self.members().removed.contains(id)
        {
            self.fail("membership", format!("member {id} was removed, but is reported as not found"));
        }
        self.operator.on_reply(result, &mut self.coverage);
        self.event_queue.schedule(self.now + Nanos::from_millis(100), SimEvent::WakeOperator);
    }

    /// Times out a call at its sender. The node receives the cancellation later.
    pub(super) fn time_out_call(&mut self, number: CallNumber) {
        let Some(open) = self.calls.open.get_mut(&number).filter(|open| open.is_awaited()) else { return };
        open.sender = SenderState::GaveUp;
        let caller = open.caller;
        let op = open.op;
        if let Some(op) = op {
            self.history.abandon(self.now, op);
        }
        match caller {
            Caller::Client(index, attempt_id) => {
                self.trace.log(self.now, || format!("client {} gives up (op {op:?})", index + 1));
                let nodes = self.node_ids();
                let context = self.client_context(&nodes);
                self.clients[index].on_timeout(context, attempt_id, &mut self.coverage);
                self.schedule_client(index);
            }
            Caller::Operator => {
                self.operator.on_timeout();
                self.event_queue.schedule(self.now, SimEvent::WakeOperator);
            }
            Caller::Transport => {}
        }
        let arrives_at = self.now + self.draw_client_latency() + self.one_way_delay(number);
        self.event_queue.schedule(arrives_at, SimEvent::CancellationArrived(number));
    }

    /// Delivers a cancellation to the node.
    ///
    /// As in [`tollgate_replica::handle`], the replica is notified only if the call may be queued. Any other
    /// call is still decided, and its undelivered permit is given back.
    pub(super) fn deliver_cancellation(&mut self, number: CallNumber) {
        let Some(open) = self.calls.open.get_mut(&number) else { return };
        open.sender = SenderState::CancelledAtNode;
        let node = open.node;
        match open.stage {
            Stage::Finished => {
                self.calls.open.remove(&number);
            }
            Stage::AtNode if open.may_wait => {
                if let Some(op) = open.op {
                    self.history.cancel_at_node(self.now, op, node);
                }
                self.deliver_to_replica(node, Event::Cancelled(number));
            }
            // `receive_call` or `on_node_reply` drops the call later.
            Stage::InTransit(_) | Stage::AtNode => {}
        }
    }

    /// Cancels all calls of a client that has crashed.
    pub(super) fn cancel_calls_of_client(&mut self, index: usize) {
        let is_awaited_by_client = |open: &CallInFlight| {
            open.is_awaited() && matches!(open.caller, Caller::Client(by, _) if by == index)
        };
        let numbers: Vec<_> = self
            .calls
            .open
            .iter()
            .filter(|(_, open)| is_awaited_by_client(open))
            .map(|(number, _)| *number)
            .collect();
        for number in numbers {
            self.time_out_call(number);
        }
    }

    /// Fails the calls that were in progress at a node whose process has ended.
    pub(super) fn fail_calls_at_node(&mut self, id: NodeId) {
        self.calls.open.retain(|_, open| !open.is_at(id) || open.sender != SenderState::CancelledAtNode);
        let broken: Vec<_> =
            self.calls.open.iter().filter(|(_, open)| open.is_at(id)).map(|(number, _)| *number).collect();
        for number in broken {
            if let Some(open) = self.calls.open.get_mut(&number) {
                open.stage = Stage::Finished;
            }
            self.send_reply(number, Err(ReplicaError::OutcomeUnknown));
        }
    }

    /// The node that a call was sent to.
    pub(super) fn call_destination(&self, number: CallNumber) -> Option<NodeId> {
        self.calls.open.get(&number).map(|open| open.node)
    }

    fn draw_client_latency(&mut self) -> Nanos {
        let micros = self.random.between(100, 3_000);
        Nanos(micros * 1_000)
    }
}
