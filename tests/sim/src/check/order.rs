//! Checks S7: if one operation finished before another began, it comes first in the log.
//!
//! Only operations whose reply identifies their log entry are checked: grants, releases and the creation of
//! resources.
//!
//! `docs/reference/guarantees.md` defines S7.

use std::collections::BTreeMap;

use tollgate_limiter::{Command, CommandOutcome, Nanos, PermitId};

use super::{Verdict, log_steps::steps};
use crate::history::{History, Operation};

/// An effect that occurs at most once in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum UniqueEffect {
    Grant(PermitId),
    Release(PermitId),
    /// The creation of a resource, identified by its generation.
    Creation(u64),
}

/// An operation whose log entry is known.
#[derive(Clone, Copy)]
struct LoggedOperation<'a> {
    operation: &'a Operation<'a>,
    replied_at: Nanos,
    index: u64,
}

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let mut log_index_by_effect = BTreeMap::new();
    for step in steps(history) {
        if let Some(unique_effect) = unique_effect(step.command, step.result.as_ref().ok()) {
            log_index_by_effect.entry(unique_effect).or_insert(step.log_position.index);
        }
    }
    let operations = history.operations();
    let mut by_invocation: Vec<_> =
        operations.iter().filter_map(|operation| find_in_log(operation, &log_index_by_effect)).collect();
    verdict.count("S7 operations in the log", by_invocation.len() as u64);
    let mut by_reply = by_invocation.clone();
    by_reply.sort_by_key(|logged| logged.replied_at);
    by_invocation.sort_by_key(|logged| logged.operation.invoked_at);

    // Walk both lists through time together. Of the operations that have finished, remember the one that is
    // last in the log.
    let mut by_reply = by_reply.into_iter().peekable();
    let mut last_in_log: Option<LoggedOperation> = None;
    for LoggedOperation { operation, index, .. } in by_invocation {
        while let Some(finished) = by_reply.next_if(|other| other.replied_at < operation.invoked_at) {
            if last_in_log.is_none_or(|last| last.index < finished.index) {
                last_in_log = Some(finished);
            }
        }
        if let Some(LoggedOperation { operation: earlier, index: earlier_index, .. }) = last_in_log
            && earlier_index >= index
        {
            let message = format!("entry {earlier_index} was answered before entry {index} was asked for");
            verdict.add_violation("S7", message, vec![format!("{earlier:?}"), format!("{operation:?}")]);
        }
    }
}

/// Returns the operation with its reply time and log index, if the reply identifies a log entry.
fn find_in_log<'a>(
    operation: &'a Operation<'a>,
    log_index_by_effect: &BTreeMap<UniqueEffect, u64>,
) -> Option<LoggedOperation<'a>> {
    let (replied_at, answer) = operation.answer()?;
    // The log entry of a retried release may belong to an earlier attempt.
    if operation.repeats_a_release() {
        return None;
    }
    let unique_effect = unique_effect(&operation.call.command, answer.as_ref().ok())?;
    Some(LoggedOperation { operation, replied_at, index: *log_index_by_effect.get(&unique_effect)? })
}

fn unique_effect(command: &Command, outcome: Option<&CommandOutcome>) -> Option<UniqueEffect> {
    match (command, outcome?) {
        (_, CommandOutcome::Granted(grant)) if !grant.replayed => Some(UniqueEffect::Grant(grant.permit)),
        (Command::Release(release), CommandOutcome::Released(..)) => {
            Some(UniqueEffect::Release(release.permit))
        }
        (Command::CreateResource(..), CommandOutcome::Stored(stored)) => {
            Some(UniqueEffect::Creation(stored.generation))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{super::history_builder::*, check};

    #[test]
    fn an_operation_must_be_logged_after_all_operations_that_finished_before_it_began() {
        // The log has "b" before "a", and "a" is answered at 5 ms.
        let b_requested_at_ms = |requested_ms| {
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            run.log_at_ms(0, acquire("b"), permit_with_slot(1, 0));
            run.log_at_ms(1, acquire("a"), permit_with_slot(2, 1));
            run.unlogged_call_ms(2..5, acquire("a"), permit_with_slot(2, 1));
            run.unlogged_call_ms(requested_ms..9, acquire("b"), permit_with_slot(1, 0));
            run
        };
        b_requested_at_ms(4).passes(check);
        b_requested_at_ms(6).violates("S7", check);
    }
}
