//! Checks S7 for an error that needs no log entry: if a request fails because its resource is unknown, the
//! resource had not been acknowledged before the request, or has been deleted since.
//!
//! An entry that is merely applied proves nothing, because followers can apply it before the leader has told
//! anybody.
//!
//! `docs/reference/guarantees.md` defines S7.

use tollgate_limiter::{Command, CommandError, CommandOutcome, Nanos, ResourceName};

use super::{Verdict, definitions::Definitions, log_steps::steps};
use crate::history::{Applied, History, Operation};

/// Checks the history for the property that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let timeline = timeline(history);
    let operations = history.operations();
    let acknowledgements: Vec<_> = operations.iter().filter_map(Acknowledgement::of).collect();
    for operation in &operations {
        let Command::Acquire(acquire) = &operation.call.command else { continue };
        let Some((replied_at, Err(CommandError::ResourceNotFound))) = operation.answer() else { continue };
        verdict.count("S7 requests for unknown resources", 1);
        let earlier = acknowledgements.iter().filter(|known| known.replied_at < operation.invoked_at);
        let of_resource = earlier.filter(|known| known.covers(&acquire.resource));
        let Some(asked_at) = of_resource.map(|known| known.asked_at).max() else { continue };
        let first = timeline.partition_point(|(since, _)| *since < asked_at).saturating_sub(1);
        let in_force = timeline[first..].iter().take_while(|(since, _)| *since <= replied_at);
        let exists = in_force.map(|(_, definitions)| definitions.get(&acquire.resource).is_some());
        if exists.skip_while(|exists| !exists).all(|exists| exists) {
            let message = format!("{} was reported as unknown while it existed", acquire.resource);
            verdict.add_violation("S7", message, vec![format!("{operation:?}")]);
        }
    }
}

/// An operation whose reply has shown a definition to its client.
struct Acknowledgement<'a> {
    name: &'a ResourceName,
    asked_at: Nanos,
    replied_at: Nanos,
}

impl<'a> Acknowledgement<'a> {
    fn of(operation: &'a Operation<'_>) -> Option<Acknowledgement<'a>> {
        let (replied_at, Ok(CommandOutcome::Stored(stored))) = operation.answer()? else { return None };
        Some(Acknowledgement { name: &stored.resource.name, asked_at: operation.invoked_at, replied_at })
    }

    fn covers(&self, resource: &ResourceName) -> bool {
        self.name == resource || self.name.is_template_for(resource)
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
    use tollgate_limiter::{CommandError, CommandOutcome, StoredResource};

    use super::{super::history_builder::*, check};
    use crate::history::{Call, Reply};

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

    #[test]
    fn a_resource_may_be_unknown_until_its_creation_is_acknowledged() {
        let acknowledged_at_ms = |acknowledged_ms| {
            let resource = resource_with_slots(1);
            let mut run = HistoryBuilder::new(resource.clone());
            run.log_at_ms(5, delete_resource(), Ok(CommandOutcome::Deleted));
            let stored = Ok(CommandOutcome::Stored(StoredResource::new(resource.clone(), 2)));
            run.log_at_ms(10, resource.clone().into(), stored.clone());
            let creation = run.request_at_ms(10, Call::new(resource.into()));
            let ask = |run: &mut HistoryBuilder| {
                run.unlogged_call_ms(20..22, acquire("a"), Err(CommandError::ResourceNotFound))
            };
            if acknowledged_ms > 22 {
                ask(&mut run);
            }
            run.reply_at_ms(acknowledged_ms, creation, Reply::Command(stored));
            if acknowledged_ms < 20 {
                ask(&mut run);
            }
            run
        };
        acknowledged_at_ms(30).passes(check);
        acknowledged_at_ms(15).violates("S7", check);
    }
}
