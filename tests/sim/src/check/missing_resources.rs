//! Checks S7 for an error that needs no log entry: if a request fails because its resource is unknown, the
//! resource had no definition at some moment between the request and its reply.
//!
//! `docs/reference/guarantees.md` defines S7.

use tollgate_limiter::{Command, CommandError, Nanos};

use super::{Verdict, definitions::Definitions, log_steps::steps};
use crate::history::{Applied, History};

/// Checks the history for the property that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let timeline = timeline(history);
    for operation in history.operations() {
        let Command::Acquire(acquire) = &operation.call.command else { continue };
        let Some((replied_at, Err(CommandError::ResourceNotFound))) = operation.answer() else { continue };
        verdict.count("S7 requests for unknown resources", 1);
        let first = timeline.partition_point(|(since, _)| *since < operation.invoked_at).saturating_sub(1);
        let mut in_force = timeline[first..].iter().take_while(|(since, _)| *since <= replied_at);
        if in_force.all(|(_, definitions)| definitions.get(&acquire.resource).is_some()) {
            let message = format!("{} was reported as unknown while it existed", acquire.resource);
            verdict.add_violation("S7", message, vec![format!("{operation:?}")]);
        }
    }
}

/// The definitions after each change, with the time at which the first node applied the change.
fn timeline(history: &History) -> Vec<(Nanos, Definitions<'_>)> {
    let mut definitions = Definitions::default();
    let mut timeline = vec![(Nanos::ZERO, definitions.clone())];
    for step in steps(history) {
        let is_of_step = |applied: &&Applied| applied.entry.index == step.log_position.index;
        if definitions.apply(&step).is_some()
            && let Some(applied) = history.applied.iter().find(is_of_step)
        {
            timeline.push((applied.at, definitions.clone()));
        }
    }
    timeline
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{CommandError, CommandOutcome};

    use super::{super::history_builder::*, check};

    #[test]
    fn a_resource_is_unknown_only_if_it_is_missing_during_the_request() {
        let answered_at_ms = |answered_ms| {
            let mut run = HistoryBuilder::new(resource_with_slots(1));
            run.log_at_ms(5, delete_resource(), Ok(CommandOutcome::Deleted));
            run.unlogged_call_ms(2..answered_ms, acquire("a"), Err(CommandError::ResourceNotFound));
            run
        };
        answered_at_ms(6).passes(check);
        answered_at_ms(4).violates("S7", check);
    }
}
