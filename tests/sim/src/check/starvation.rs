//! Checks L4: no request starves. A request that needs two busy limits is granted soon after it has aged,
//! even if the limits would never have capacity at the same time.
//!
//! A request has aged once it has waited for the resource's `queueing.ageing` duration.
//!
//! `docs/reference/guarantees.md` defines L4.
//!
//! An `Operation` is a client's call to the cluster. It is unrelated to `acquire.operation`, the label that
//! selects limits.

use std::collections::BTreeMap;

use tollgate_limiter::{Acquire, Command, Nanos, Resource};
use tollgate_replica::members::NodeId;

use super::{Verdict, log_steps::steps};
use crate::{
    fleet::Account,
    history::{History, Operation},
};

/// How many grants may overtake an aged request.
///
/// Every fourth grant goes to the oldest request, and each limit must then accumulate its cost. That takes
/// about 20 grants here. A starving request is overtaken about 80 times.
const OVERTAKEN_MAX: usize = 40;

/// The leader that proposed a grant, and the time of the proposal.
struct GrantProposal {
    leader: Option<NodeId>,
    proposed_at: Nanos,
}

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    // Check only the scenario in which workers saturate each of two limits, and one more worker needs both.
    let Some((name, Account::TwoLimits)) = &history.account else { return };
    let operations = history.operations();
    let definition = operations.iter().find_map(|operation| match &operation.call.command {
        Command::CreateResource(resource, _) if resource.name == *name => Some(&**resource),
        _ => None,
    });
    let Some(definition) = definition else { return };
    let grants = grant_proposals(history, definition);
    for operation in &operations {
        let Command::Acquire(acquire) = &operation.call.command else { continue };
        if acquire.resource == *name && needs_both_limits(definition, acquire) {
            check_request(operation, definition.queueing.ageing, &grants, verdict);
        }
    }
}

fn needs_both_limits(definition: &Resource, acquire: &Acquire) -> bool {
    definition.limits.iter().filter(|limit| limit.operations.contains(&acquire.operation)).count() > 1
}

fn grant_proposals(history: &History, definition: &Resource) -> Vec<GrantProposal> {
    let leaders: BTreeMap<_, _> = history.leaders.iter().copied().collect();
    let mut grants = Vec::new();
    for step in steps(history) {
        let index = step.log_position.index;
        if step.new_grant_for(&definition.name).is_some()
            && let Some(proposed_at) = history.proposed_at(index)
        {
            let leader = leaders.get(&history.term_at(index)).copied();
            grants.push(GrantProposal { leader, proposed_at });
        }
    }
    grants
}

fn check_request(operation: &Operation, ageing: Nanos, grants: &[GrantProposal], verdict: &mut Verdict) {
    // Count only the wait at the last node that the request reached.
    let Some((arrived_at, node)) = operation.arrivals.last().copied() else { return };
    // The wait ends when the node learns of a cancellation, or else when the operation ends.
    let ended_at = operation.cancelled_at_node.map(|(at, _)| at).or(operation.end.map(|(at, _)| at));
    let Some(until) = ended_at else { return };
    verdict.count("L4 requests for two busy limits", 1);
    let aged_at = arrived_at + ageing.saturating_sub(operation.call.waited_before());
    let overtaking = grants
        .iter()
        .filter(|grant| grant.leader == Some(node) && (aged_at..until).contains(&grant.proposed_at));
    let overtaking = overtaking.count();
    if overtaking > OVERTAKEN_MAX {
        let message =
            format!("{overtaking} others had a permit, while a request had waited for longer than {ageing}");
        verdict.add_violation("L4", message, vec![format!("{operation:?}")]);
    }
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{Label, LimitKind, TokenBucket};

    use super::{super::history_builder::*, *};
    use crate::history::{Call, Reply};

    #[test]
    fn a_long_waiting_request_may_be_overtaken_at_most_forty_times() {
        for (others, is_valid) in [(40, true), (41, false)] {
            let bucket = TokenBucket::new(5, 5, Nanos::from_secs(1));
            let mut resource = resource_with_limit(LimitKind::TokenBucket(bucket));
            // Two limits list the empty operation, which the requests use.
            resource.limits[0].operations = vec![Label::default()];
            resource.limits.push(resource.limits[0].clone());
            let aged_ms = resource.queueing.ageing.0 / 1_000_000;
            let mut run = HistoryBuilder::new(resource);
            run.history.account = Some((resource_name(), Account::TwoLimits));

            run.history.leaders.insert((ONLY_TERM, ONLY_NODE));

            // One request waits. After it has aged, other requests are granted before it.
            let op = run
                .request_at_ms(0, Call { max_wait: Nanos::from_secs(3_600), ..Call::new(acquire("both")) });
            run.history.arrive(Nanos::ZERO, op, ONLY_NODE);
            for other in 1..=others {
                let at_ms = aged_ms + other;
                // Entry 2 created the resource.
                let log_index = other + 2;
                run.history.propose(Nanos::from_millis(at_ms), log_index, ONLY_TERM);
                run.log_at_ms(at_ms, acquire(&other.to_string()), granted(other));
            }
            run.reply_at_ms(aged_ms + 100, op, Reply::Command(denied()));
            if is_valid { run.passes(check) } else { run.violates("L4", check) }
        }
    }
}
