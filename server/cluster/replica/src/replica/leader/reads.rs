//! Linearizable queries without a log entry (ReadIndex: Ongaro's dissertation, 6.4). After a query has
//! arrived, a quorum confirms that this node still leads. The query is answered from the state once
//! everything that was committed by then is applied. Waiting queries share one round of confirmation.
//!
//! A final error that has not gone through the log waits for the same confirmation, because a deposed leader
//! that still believes it leads lacks the newest resources, permits, tokens and members. Such an error was
//! found after its call had arrived, so the confirmation proves that it was true at that moment.

use std::collections::VecDeque;

use raft::ReadState;
use tollgate_limiter::TokenId;
use tollgate_queue::QueueTime;
use tollgate_runtime::clock::ClockReading;

use super::Leader;
use crate::{
    call::{Query, Reply},
    replica::{CallSubject, Effect, access::EarlyReply, node::ReplicaState},
};

/// The maximum number of rounds in flight in which a quorum confirms that this node still leads. Further
/// queries wait for the next round.
const ROUNDS_MAX: usize = 2;

/// The maximum number of held slots listed in one reply.
const HELD_SLOTS_MAX: usize = 10_000;

/// A query, or the rejection of a call, whose reply is held back until a quorum has confirmed that this node
/// is still the leader.
pub enum Read {
    /// A query, with the caller's token.
    Query(Query, Option<TokenId>),
    /// The prepared reply to a rejected call, and the call's subject for the metrics.
    Refused(EarlyReply, CallSubject),
}

/// The pending reads of one term.
pub struct Reads<C> {
    queued: Vec<(Read, C)>,
    rounds: VecDeque<Round<C>>,
    next_round: u64,
}

/// A batch of reads that share one request to the quorum to confirm this node's leadership.
struct Round<C> {
    number: u64,
    /// The log index that must be applied before these reads are answered. `None` until a quorum has
    /// confirmed that this node is still the leader.
    read_index: Option<u64>,
    reads: Vec<(Read, C)>,
}

impl<C> Reads<C> {
    pub fn new(term: u64) -> Reads<C> {
        // Each request to confirm leadership has a number. Put the term in its upper bits, so that a late
        // confirmation from an earlier term cannot match.
        Reads { queued: Vec::new(), rounds: VecDeque::new(), next_round: term << 32 }
    }

    pub fn queue(&mut self, read: Read, caller: C) {
        self.queued.push((read, caller));
    }

    /// The number of reads that are not part of a round yet.
    pub fn queued_count(&self) -> usize {
        self.queued.len()
    }

    pub fn into_callers(self) -> impl Iterator<Item = C> {
        let in_rounds = self.rounds.into_iter().flat_map(|round| round.reads);
        in_rounds.chain(self.queued).map(|(_, caller)| caller)
    }

    /// Moves the queued reads into a new round, if one can begin, and returns its number.
    fn begin_round(&mut self) -> Option<u64> {
        if self.queued.is_empty() || self.rounds.len() >= ROUNDS_MAX {
            return None;
        }
        let number = self.next_round;
        self.next_round += 1;
        self.rounds.push_back(Round { number, read_index: None, reads: std::mem::take(&mut self.queued) });
        Some(number)
    }

    /// Records that a quorum has confirmed this node's leadership in round `number`, which also confirms all
    /// earlier rounds.
    fn confirm(&mut self, number: u64, index: u64) {
        for round in self.rounds.iter_mut().take_while(|round| round.number <= number) {
            round.read_index.get_or_insert(index);
        }
    }

    /// Removes and returns the reads of the oldest round, if it is confirmed and the log is applied up to its
    /// index.
    fn take_answerable(&mut self, applied: u64) -> Option<Vec<(Read, C)>> {
        let read_index = self.rounds.front()?.read_index?;
        if applied < read_index {
            return None;
        }
        self.rounds.pop_front().map(|round| round.reads)
    }
}

impl<C> Leader<C> {
    /// Sends `rejection` once a quorum has confirmed that this node still leads.
    pub fn reject_once_confirmed(&mut self, rejection: EarlyReply, caller: C) {
        self.reads.queue(Read::Refused(rejection, CallSubject::Other), caller);
    }

    /// Asks a quorum to confirm that this node still leads, so that the queued reads can be answered.
    pub(super) fn begin_read_round(&mut self, node: &mut ReplicaState<C>) {
        if let Some(number) = self.reads.begin_round() {
            node.raw.read_index(number.to_be_bytes().to_vec());
        }
    }

    /// Handles Raft's confirmations that this node is still the leader, and marks the pending reads that they
    /// cover.
    pub fn confirm_reads(&mut self, states: Vec<ReadState>) {
        for ReadState { index, request_ctx } in states {
            // Raft returns the bytes that `begin_read_round` gave it, which are the round's number.
            if let Ok(number) = request_ctx.try_into().map(u64::from_be_bytes) {
                self.reads.confirm(number, index);
            }
        }
    }

    /// Answers the queries for which a quorum has confirmed this node's leadership, once the log is applied
    /// up to the commit index of that confirmation.
    pub fn answer_reads(&mut self, node: &mut ReplicaState<C>, now: ClockReading) {
        let queue_time = node.queue_time(now);
        let applied = node.machine.index();
        while let Some(reads) = self.reads.take_answerable(applied) {
            for (read, caller) in reads {
                match read {
                    Read::Query(query, token) => {
                        self.answer_query(node, query, token, queue_time, now, caller)
                    }
                    Read::Refused(result, about) => {
                        node.effects.push(Effect::Reply { caller, result: *result, about })
                    }
                }
            }
        }
    }

    fn answer_query(
        &mut self,
        node: &mut ReplicaState<C>,
        query: Query,
        token: Option<TokenId>,
        queue_time: QueueTime,
        now: ClockReading,
        caller: C,
    ) {
        let limiter = node.machine.limiter();
        let stamp = queue_time.stamp;
        let reply = match query {
            Query::Resource(name) => Reply::Resource(limiter.at(stamp).resource(&name).map(Box::new)),
            Query::Resources { after, prefix, max, within, with_instances } => {
                let (page, more) = limiter.at(stamp).resources(
                    after.as_ref(),
                    &prefix,
                    &within,
                    with_instances,
                    max as usize,
                );
                Reply::Resources { page, more }
            }
            Query::Usage { name, scope_value, max_scope_values } => {
                let counters_max = max_scope_values as usize;
                let mut usage =
                    limiter.at(stamp).usage(&name, scope_value.as_ref(), counters_max, HELD_SLOTS_MAX);
                if let Some(usage) = &mut usage {
                    tollgate_monitor::add_waiting(usage, self.scheduler.queue(), limiter, queue_time);
                    usage.storage_full = node.disk_is_low;
                    usage.wall_lead = node.wall_lead(now);
                    node.access().hide_foreign_permits(&mut usage.held, token);
                }
                let troubles = node.monitor.troubles(
                    &name,
                    node.machine.for_monitor(),
                    self.scheduler.queue(),
                    queue_time,
                );
                Reply::Usage(usage.map(Box::new), Some(Box::new(troubles)))
            }
            Query::History { period, resource, within } => {
                // The history counts a template's instances under the name of the template.
                let name = resource.as_ref().map(|name| limiter.view().series_name(name));
                let view = node.machine.history().view(name, &within, period, limiter.now().max(stamp));
                Reply::History(Box::new(view))
            }
            Query::Cache(query) => Reply::Cache(limiter.at(stamp).cache_status(&query).map(Box::new)),
            Query::Audit(query) => Reply::Audit(node.machine.audit().page(&query)),
            Query::Cluster | Query::ClusterHere => {
                Reply::Cluster(Box::new(node.view_with_clocks(self.role(node), now)))
            }
            Query::FeedbackRulesHere(target) => {
                // If even the leader does not know the resource or the permit, the default rules apply.
                let rules = node.releases.feedback_rules(&target, limiter).unwrap_or_default();
                Reply::FeedbackRules(Box::new(rules))
            }
            Query::Activity => {
                let state = node.machine.for_monitor();
                Reply::Activity(Box::new(node.monitor.activity(
                    state,
                    self.scheduler.queue(),
                    node.disk_is_low,
                    queue_time,
                )))
            }
            // The driver computes an estimate in the background, so the reply comes later.
            Query::Estimate(work) => return self.plan(node, work, queue_time, caller),
        };
        node.reply(caller, Ok(reply));
    }
}
