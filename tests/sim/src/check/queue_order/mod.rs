//! Checks S10: among a consumer's requests for the same limits, higher priority goes first, then earlier
//! arrival, regardless of cost. A request that has left the queue is not proposed.
//!
//! Arrivals are compared only within one node and term. Repeated attempts are skipped, because a new leader
//! knows their position only approximately.
//!
//! A request with a call id is a *retry* of a failed vendor call. Overtaking is allowed in these cases:
//!
//! * The overtaking request waited while calls were paused or slowed, and either request is a retry. Retries
//!   then have a queue of their own.
//! * The overtaken request is a retry, and two earlier attempts of its call got no response and may still
//!   hold slots.
//! * The overtaken request's worker stopped sending heartbeats while it waited.
//! * The overtaking request has aged, and may pass higher priorities.
//! * Both requests have low priority, and the overtaking request has skipped its turn at a window because its
//!   wait has ended.
//!
//! The leader orders its queue by the definitions that it has applied. So a grant that follows an edit in the
//! log can still be ordered by the definition before the edit.
//!
//! `docs/reference/guarantees.md` defines S10.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use tollgate_limiter::{
    Acquire, CallId, Command, CommandOutcome, CommandResult, DenialReason, Dimension, Label, Nanos, PermitId,
    Priority, RequestId, ResourceName,
};
use tollgate_replica::members::NodeId;

use super::{
    Verdict,
    definitions::Definitions,
    drift::max_drift_ns,
    log_steps::{Step, steps},
    replies::attempts_by_request_id,
    restrictions, sessions, unanswered,
};
use crate::history::{History, OpId, Operation};

/// How long a denial may be in transit. A denied request counts as overtaken only if its denial came this
/// long after the other grant.
const DENIAL_TRANSIT_MAX: Nanos = Nanos::from_secs(2);

/// Requests with the same key draw on the same counters.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey<'a> {
    resource: &'a ResourceName,
    operation: &'a Label,
    consumer: &'a Label,
    subject: &'a Label,
    api_key: &'a Label,
    dimensions: Vec<&'a Dimension>,
}

/// A request that has reached a node.
struct Arrival<'a> {
    /// The request and its reply, as the client saw them. Unrelated to the vendor's operation in `QueueKey`.
    operation: &'a Operation<'a>,
    acquire: &'a Acquire,
    node: NodeId,
    at: Nanos,
    /// When the request began to wait, including the time credited from other nodes.
    waiting_since: Nanos,
    granted_in: Option<GrantEntry>,
}

/// The log entry that granted a permit.
#[derive(Clone, Copy, PartialEq, Eq)]
struct GrantEntry {
    index: u64,
    term: u64,
}

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let grants = LoggedGrants::from_history(history);
    let operations = history.operations();
    let checker = QueueOrderChecker::new(history, &operations);
    for ((queue_key, _node), arrivals) in arrivals_by_queue(&operations, &grants.by_permit) {
        verdict.count("S10 requests that arrived", arrivals.len() as u64);
        let ageing = grants.shortest_ageing.get(queue_key.resource).copied().unwrap_or_default();
        checker.check_queue(&arrivals, ageing, &grants.with_window, verdict);
    }
    check_cancelled_requests_are_not_proposed(history, &operations, &grants.by_request_id, verdict);
}

/// An index of the grants in the log.
#[derive(Default)]
struct LoggedGrants<'a> {
    by_permit: BTreeMap<PermitId, GrantEntry>,
    by_request_id: BTreeMap<&'a RequestId, (GrantEntry, Step<'a>)>,
    /// The shortest ageing time that each resource had when any of its grants was proposed.
    shortest_ageing: BTreeMap<&'a ResourceName, Nanos>,
    /// The permits whose resource had a window when their grant was proposed.
    with_window: BTreeSet<PermitId>,
}

impl<'a> LoggedGrants<'a> {
    fn from_history(history: &'a History) -> LoggedGrants<'a> {
        let mut grants = LoggedGrants::default();
        let mut definitions = Definitions::default();
        // The definitions before each edit, with the index of the edit's entry.
        let mut replaced = Vec::new();
        for step in steps(history) {
            let index = step.log_position.index;
            replaced.extend(definitions.apply(&step).map(|change| (index, change.before)));
            let Some((target, grant)) = step.new_grant() else { continue };
            let pending_edits =
                replaced.iter().rev().take_while(|(edit, _)| was_pending(history, *edit, index));
            let possible_definitions = pending_edits.map(|(_, before)| before).chain([&definitions]);
            for resource in possible_definitions.filter_map(|definitions| definitions.get(target.resource)) {
                let shortest =
                    grants.shortest_ageing.entry(target.resource).or_insert(resource.queueing.ageing);
                *shortest = (*shortest).min(resource.queueing.ageing);
                if resource.limits.iter().any(|limit| limit.kind.is_window()) {
                    grants.with_window.insert(grant.permit);
                }
            }
            let grant_entry = GrantEntry { index, term: history.term_at(index) };
            grants.by_permit.insert(grant.permit, grant_entry);
            if let Some(id) = step.acquire().and_then(|acquire| acquire.request_id.as_ref()) {
                grants.by_request_id.insert(id, (grant_entry, step));
            }
        }
        grants
    }
}

/// Whether the leader had not yet applied its entry `earlier` when it proposed the entry `later`.
fn was_pending(history: &History, earlier: u64, later: u64) -> bool {
    let term = history.term_at(later);
    let Some(proposed_at) = history.proposed_at(later) else { return false };
    // A new leader applies the entries of former terms before it proposes a command.
    let leader = history.leaders.iter().find(|(led, _)| *led == term);
    history.term_at(earlier) == term
        && leader.is_some_and(|(_, node)| !was_applied_before(history, *node, earlier, proposed_at))
}

/// Whether the node applied an entry before `at`. After a restart, it may apply the entry again.
fn was_applied_before(history: &History, node: NodeId, index: u64, at: Nanos) -> bool {
    history
        .applied
        .iter()
        .any(|applied| applied.node == node && applied.entry.index == index && applied.at < at)
}

/// Groups the first attempts of requests by their counters and node. Queue order is checked only within a
/// group.
fn arrivals_by_queue<'a>(
    operations: &'a [Operation<'a>],
    grant_entries: &BTreeMap<PermitId, GrantEntry>,
) -> BTreeMap<(QueueKey<'a>, NodeId), Vec<Arrival<'a>>> {
    let mut queues = BTreeMap::<(QueueKey, NodeId), Vec<Arrival>>::new();
    for operation in operations {
        let Command::Acquire(acquire) = &operation.call.command else { continue };
        let Some((at, node)) = operation.arrivals.last().copied() else { continue };
        // A request with alternatives waits in several queues.
        if operation.call.attempt > 1 || !acquire.alternatives.is_empty() {
            continue;
        }
        let granted_in = match operation.answer() {
            Some((_, Ok(CommandOutcome::Granted(grant)))) if grant.replayed => continue,
            Some((_, Ok(CommandOutcome::Granted(grant)))) => grant_entries.get(&grant.permit).copied(),
            _ => None,
        };
        let waiting_since = at.saturating_sub(operation.call.waited_before());
        let arrival = Arrival { operation, acquire, node, at, waiting_since, granted_in };
        queues.entry((queue_key(acquire), node)).or_default().push(arrival);
    }
    queues
}

fn queue_key(acquire: &Acquire) -> QueueKey<'_> {
    let nonzero = acquire.amounts.iter().filter(|(_, amount)| **amount > 0);
    let dimensions = nonzero.map(|(dimension, _)| dimension).collect();
    let Acquire { resource, operation, consumer, subject, key, .. } = acquire;
    QueueKey { resource, operation, consumer, subject, api_key: key, dimensions }
}

/// In which term and at what time a log entry was proposed.
struct Proposal {
    term: u64,
    at: Nanos,
}

/// The facts from the log that decide whether a request was overtaken.
struct QueueOrderChecker<'a> {
    history: &'a History,
    /// The proposal of each stamped entry, by index.
    proposals: BTreeMap<u64, Proposal>,
    /// How long before each grant the last pause, pace or stated wait had ended.
    time_since_throttling: BTreeMap<PermitId, Nanos>,
    /// The calls whose retries may wait for their earlier attempts.
    unanswered_twice: BTreeSet<CallId>,
    requests_of_silent_workers: BTreeSet<OpId>,
}

impl<'a> QueueOrderChecker<'a> {
    fn new(history: &'a History, operations: &[Operation]) -> QueueOrderChecker<'a> {
        let stamped = history.log().filter(|entry| entry.stamp.is_some());
        let proposals = stamped.filter_map(|entry| {
            let proposed_at = history.proposed.get(&(entry.index, entry.term))?;
            Some((entry.index, Proposal { term: entry.term, at: *proposed_at }))
        });
        QueueOrderChecker {
            history,
            proposals: proposals.collect(),
            time_since_throttling: restrictions::time_since_throttling(history),
            unanswered_twice: unanswered::calls_unanswered_twice(history),
            requests_of_silent_workers: sessions::skippable_requests(history, operations),
        }
    }

    /// Reports each granted request (the `winner`) that overtook a request which should have gone first.
    fn check_queue(
        &self,
        arrivals: &[Arrival],
        ageing: Nanos,
        with_window: &BTreeSet<PermitId>,
        verdict: &mut Verdict,
    ) {
        for winner in arrivals {
            let Some(grant_entry) = winner.granted_in else { continue };
            let Some((replied_at, Ok(CommandOutcome::Granted(grant)))) = winner.operation.answer() else {
                continue;
            };
            // The node's clock may run fast, so the request may have aged a little early.
            let waited = replied_at.0 - winner.waiting_since.0;
            let is_aged = waited + max_drift_ns(waited, self.history.drift_ppm) >= ageing.0;
            let waited_during_throttling =
                self.time_since_throttling.get(&grant.permit).is_some_and(|since| since.0 <= waited);
            let may_have_skipped_turn = with_window.contains(&grant.permit)
                && waited + max_drift_ns(waited, self.history.drift_ppm) >= winner.operation.call.max_wait.0;
            let overtaken = arrivals.iter().find(|other| {
                let is_turn_skipped = may_have_skipped_turn && other.acquire.priority == Priority::Low;
                !is_turn_skipped
                    && !self.may_be_overtaken(other, winner, waited_during_throttling)
                    && self.ranks_ahead(other, winner, is_aged)
                    && was_decided_later(other, grant_entry, replied_at)
                    && self.was_queued(other, winner, grant_entry)
            });
            if let Some(overtaken) = overtaken {
                let message = "a request overtakes an earlier request of equal or higher rank".to_owned();
                let evidence = [overtaken, winner].map(|arrival| format!("{:?}", arrival.operation));
                verdict.add_violation("S10", message, evidence.to_vec());
            }
        }
    }

    /// Whether `winner` may pass `other` whatever their ranks, because `other` does not wait or an exception
    /// applies.
    fn may_be_overtaken(&self, other: &Arrival, winner: &Arrival, waited_during_throttling: bool) -> bool {
        let is_excused_by_retry_rules = match other.acquire.call_id {
            Some(call) => waited_during_throttling || self.unanswered_twice.contains(&call),
            None => waited_during_throttling && winner.acquire.call_id.is_some(),
        };
        other.operation.call.max_wait.is_zero()
            || is_excused_by_retry_rules
            || self.requests_of_silent_workers.contains(&other.operation.op)
    }

    /// Whether `other` must be granted before `winner`, if both wait.
    fn ranks_ahead(&self, other: &Arrival, winner: &Arrival, is_aged: bool) -> bool {
        match other.acquire.priority.cmp(&winner.acquire.priority) {
            Ordering::Less => false,
            Ordering::Equal => {
                // The node has counted the time between their arrivals by its own clock.
                let apart = other.at.0.abs_diff(winner.at.0);
                other.waiting_since.0 + max_drift_ns(apart, self.history.drift_ppm) < winner.waiting_since.0
            }
            // An aged request may go first regardless of its priority.
            Ordering::Greater => !is_aged,
        }
    }

    /// Whether `other` was in the queue when `winner` was proposed in `grant_entry`.
    ///
    /// The leader processes arrivals in order when it builds an entry. So it has seen `other` if that request
    /// arrived first, or before an earlier entry was built. A request that is itself proposed is not in the
    /// queue until it is denied.
    fn was_queued(&self, other: &Arrival, winner: &Arrival, grant_entry: GrantEntry) -> bool {
        let Some(proposal) = self.proposals.get(&grant_entry.index) else {
            return other.at < winner.at;
        };
        // Skip entries that were proposed at the same instant, because the leader handled no new requests
        // between them.
        let previous_entry =
            self.proposals.range(..grant_entry.index).rfind(|(_, earlier)| earlier.at != proposal.at);
        let arrived_before_previous_entry = previous_entry
            .is_some_and(|(_, previous)| previous.term == grant_entry.term && previous.at > other.at);
        (other.at < winner.at || arrived_before_previous_entry)
            && !self.was_in_pending_entry(other, proposal.at)
    }

    /// Whether the request was in an entry that was proposed but not yet applied at `at`, and that then
    /// denied it.
    fn was_in_pending_entry(&self, arrival: &Arrival, at: Nanos) -> bool {
        for applied in &self.history.applied {
            if applied.node != arrival.node || applied.at < at {
                continue;
            }
            let entry = &applied.entry;
            let mut outcomes = entry.commands.iter().zip(&entry.answers);
            if outcomes.any(|(command, answer)| denies(command, answer, arrival.acquire))
                && let Some(proposed_at) = self.history.proposed.get(&(entry.index, entry.term))
                && *proposed_at <= at
                && !was_applied_before(self.history, arrival.node, entry.index, at)
            {
                return true;
            }
        }
        false
    }
}

fn denies(command: &Command, answer: &CommandResult, request: &Acquire) -> bool {
    matches!((command, answer), (Command::Acquire(acquire), Ok(CommandOutcome::Denied(_))) if **acquire == *request)
}

/// Whether the waiter was still queued when another request was granted in `grant_entry` and answered at
/// `replied_at`.
fn was_decided_later(waiter: &Arrival, grant_entry: GrantEntry, replied_at: Nanos) -> bool {
    match (waiter.granted_in, waiter.operation.answer()) {
        // Grants in the same entry are simultaneous.
        (Some(own), _) => own.term == grant_entry.term && own.index > grant_entry.index,
        (None, Some((denied_at, Ok(CommandOutcome::Denied(denial))))) => {
            let by_limits = matches!(denial.reason, DenialReason::LimitExhausted | DenialReason::OthersWait);
            by_limits && denied_at > replied_at + DENIAL_TRANSIT_MAX
        }
        _ => false,
    }
}

fn check_cancelled_requests_are_not_proposed(
    history: &History,
    operations: &[Operation],
    granted_ids: &BTreeMap<&RequestId, (GrantEntry, Step)>,
    verdict: &mut Verdict,
) {
    let attempts = attempts_by_request_id(operations);
    for operation in operations {
        let Some((cancelled_at, _)) = operation.cancelled_at_node else { continue };
        let Command::Acquire(acquire) = &operation.call.command else { continue };
        let Some(id) = &acquire.request_id else { continue };
        // If the id had several attempts, the grant may belong to one that was not cancelled.
        if attempts[id].len() > 1 {
            continue;
        }
        verdict.count("S10 requests that left", 1);
        let Some((grant_entry, step)) = granted_ids.get(id) else { continue };
        let proposed_at = history.proposed.get(&(grant_entry.index, grant_entry.term));
        if proposed_at.is_some_and(|at| *at > cancelled_at) {
            let message = format!("request {id} is proposed after it left the queue");
            verdict.add_violation("S10", message, vec![format!("{operation:?}"), step.to_string()]);
        }
    }
}

#[cfg(test)]
mod tests;
