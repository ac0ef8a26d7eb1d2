//! Functions that take the place of the replica in a test node. Each maps a call to its reply.

use tollgate_limiter::{Limiter, LogVersion, Stamp};
use tollgate_replica::call::ClusterView;

use super::*;

/// `reply_by_cost` denies a request with this cost.
pub(super) const DENIED_COST: u64 = 100;

/// `reply_by_cost` fails a request with this cost, or a higher cost, with "resource not found".
pub(crate) const NOT_FOUND_COST: u64 = 101;

/// A replica that decides by cost. Below 100 it grants a permit whose id is the cost, at 100 it denies, and
/// above 100 it fails.
pub(crate) fn reply_by_cost(call: &Call) -> ScriptedReply {
    let Call::Command { command: Command::Acquire(acquire), .. } = call else { return reply_not_found(call) };
    let answer = match acquire.cost {
        0..DENIED_COST => Ok(CommandOutcome::Granted(Grant {
            vendor: Default::default(),
            permit: PermitId(acquire.cost),
            key: Label::default(),
            use_within: Some(Nanos::from_millis(500)),
            lease: None,
            slots: Default::default(),
            usage: Default::default(),
            replayed: false,
            alternative: 0,
        })),
        DENIED_COST => Ok(CommandOutcome::Denied(Denial {
            limit: LimitName::new("daily").ok(),
            exhausted: vec![],
            retry_after: Some(Nanos::from_millis(1500)),
            reason: DenialReason::LimitExhausted,
            alternative: 0,
            waiting_ahead: 0,
        })),
        _ => Err(CommandError::ResourceNotFound),
    };
    Some(Ok(answer.into()))
}

/// A replica that knows no permits and no resources.
pub(super) fn reply_not_found(call: &Call) -> ScriptedReply {
    if let Call::Query(Query::FeedbackRulesHere(_)) = call {
        return Some(Ok(Reply::FeedbackRules(Box::default())));
    }
    let rejection = match call {
        Call::Command { command: Command::Renew(_) | Command::Release(_), .. } => {
            CommandError::PermitNotFound
        }
        _ => CommandError::ResourceNotFound,
    };
    Some(Ok(Err(rejection).into()))
}

/// A replica that never replies.
pub(crate) fn never_reply(_: &Call) -> ScriptedReply {
    None
}

/// A replica that leaves requests unanswered if they may wait, as if they were queued. `reply_by_cost`
/// decides other calls.
pub(super) fn queue_waiters_forever(call: &Call) -> ScriptedReply {
    if call.wait().is_some() { None } else { reply_by_cost(call) }
}

/// A scripted replica that runs a real limiter. Its time advances by a millisecond with each call.
pub(super) fn real_limiter() -> impl FnMut(&Call) -> ScriptedReply + Send + 'static {
    let mut limiter = Limiter::new(LogVersion::LATEST);
    let mut stamp = Stamp::default();
    move |call| {
        stamp = stamp.after(Nanos::from_millis(1));

        // Remove the wrapper that names the caller for the audit log.
        let call = if let Call::OfActor { call, .. } = call { call } else { call };
        Some(Ok(match call {
            Call::Command { command, .. } => {
                let mut answers = limiter.apply(stamp, std::slice::from_ref(command)).results;
                answers.remove(0).into()
            }
            Call::Query(Query::Resource(name)) => {
                Reply::Resource(limiter.at(stamp).resource(name).map(Box::new))
            }
            Call::Query(Query::Resources { after, prefix, max, within, with_instances }) => {
                let (page, more) = limiter.at(stamp).resources(
                    after.as_ref(),
                    prefix,
                    within,
                    *with_instances,
                    *max as usize,
                );
                Reply::Resources { page, more }
            }
            Call::Query(Query::Usage { name, scope_value, max_scope_values }) => {
                let counters = *max_scope_values as usize;
                let held_slots_max = 100;
                let usage = limiter.at(stamp).usage(name, scope_value.as_ref(), counters, held_slots_max);
                Reply::Usage(usage.map(Box::new), None)
            }
            Call::Query(Query::FeedbackRulesHere(target)) => Reply::FeedbackRules(Box::new(
                limiter.view().feedback_rules(target).cloned().unwrap_or_default(),
            )),
            Call::CountWork(work) => match limiter.at(stamp).resource(&work.resource) {
                Some(_) => Reply::WorkCounted,
                None => Err(CommandError::ResourceNotFound).into(),
            },
            Call::Query(Query::Estimate(work)) => {
                Reply::Estimate(Box::new(limiter.at(stamp).estimate(work, &[])))
            }
            Call::Query(Query::ClusterHere) => {
                Reply::Cluster(Box::new(ClusterView { answered_by: NODE_ID, ..Default::default() }))
            }
            other => panic!("{other:?} is not for the limiter"),
        }))
    }
}
