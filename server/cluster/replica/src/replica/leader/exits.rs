//! Turns the commands that have left the scheduler into replies, and shows the decisions to the monitor.
//!
//! A client does not retry after an error of the limiter. So an error that has not gone through the log waits
//! among the [`Reads`]. Denials and refusals for lack of room are sent at once, because a client asks again.

use tollgate_limiter::Nanos;
use tollgate_monitor::Decided;
use tollgate_scheduler::{Ending, Exit, Refusal};

use super::{
    Leader,
    reads::{Read, Reads},
};
use crate::{
    call::{ReplicaError, Reply},
    handle::OVERLOADED_RETRY_AFTER,
    observer::Observation,
    replica::{
        CallSubject, Effect,
        node::{ReplicaState, view::Role},
    },
};

impl<C> Leader<C> {
    /// Sends the replies to the commands that have ended. Call this after each step of the scheduler.
    pub(super) fn send_exits(&mut self, node: &mut ReplicaState<C>, now: Nanos) {
        let exits = self.scheduler.take_exits();
        node.effects.reserve(exits.len());
        for exit in exits {
            send(node, &mut self.reads, exit, now);
        }
    }
}

pub fn send<C>(node: &mut ReplicaState<C>, reads: &mut Reads<C>, exit: Exit<C>, now: Nanos) {
    let Exit { caller, ending, was_proposed, waited, wait } = exit;
    match ending {
        Ending::Applied(result) => node.reply(caller, Ok(Reply::Command { result, waited })),
        Ending::Decided { acquire, result, for_job } => {
            let decided = Decided {
                acquire: &acquire,
                result: &result,
                waited,
                may_wait: wait.is_some(),
                asks_again: wait.as_ref().is_some_and(|wait| wait.asks_again),
                is_job: wait.is_some_and(|wait| wait.job.is_some()),
            };
            node.monitor.record_decision(&decided, node.machine.limiter(), now);
            let needs_confirmation = result.is_err() && !was_proposed;
            let result = Ok(Reply::Command { result: for_job.unwrap_or(result), waited });
            let about = CallSubject::Acquire(acquire);
            if needs_confirmation {
                reads.queue(Read::Refused(Box::new(result), about), caller);
            } else {
                node.effects.push(Effect::Reply { caller, result, about });
            }
        }
        // The reply states no wait, so that the metrics count the request's wait only once.
        Ending::NextPollArrived => node.reply(caller, Ok(Reply::end_of_long_poll(Nanos::ZERO))),
        Ending::Refused(refusal) => refuse(node, reads, caller, refusal),
        Ending::Cancelled { was_waiting } => {
            if was_waiting {
                node.observe(Observation::GaveUp { after: waited });
            }
            node.effects.push(Effect::Discard(caller));
        }
    }
}

fn refuse<C>(node: &mut ReplicaState<C>, reads: &mut Reads<C>, caller: C, refusal: Refusal) {
    let mut about = CallSubject::Other;
    let error = match refusal {
        Refusal::QueueFull(acquire, full) => {
            about = CallSubject::Acquire(acquire);
            full.into()
        }
        Refusal::TokenEnded => {
            return reads.queue(Read::Refused(Box::new(Err(ReplicaError::TokenEnded)), about), caller);
        }
        Refusal::Overloaded => ReplicaError::Overloaded { retry_after: OVERLOADED_RETRY_AFTER },
        Refusal::NotLeader => ReplicaError::NotLeader { leader: node.known_leader(Role::NotLeader) },
        Refusal::OutcomeUnknown => ReplicaError::OutcomeUnknown,
        Refusal::LateAttempt => ReplicaError::LateAttempt,
    };
    node.effects.push(Effect::Reply { caller, result: Err(error), about });
}
