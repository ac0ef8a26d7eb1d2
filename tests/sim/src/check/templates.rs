//! Checks that a name that a template matches behaves like a defined resource, whether or not its instance
//! exists.
//!
//! * A request for that name never fails because the resource is unknown.
//! * Every grant shows the amounts of the latest definition.
//! * Nothing is granted while the instance or its template is paused.

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::{Acquire, ClusterTime, Command, CommandError, Nanos, ResourceName};
use tollgate_replica::members::NodeId;

use super::{
    Verdict,
    definitions::{Change, Definitions},
    log_steps::{Step, steps},
};
use crate::history::{History, Operation};

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    if !steps(history).any(|step| administers_template(&step)) {
        return;
    }
    let mut definitions = Definitions::default();
    let mut pauses = Pauses::default();
    // The definitions after each step that changed them, with the index of its entry.
    let mut definitions_by_entry = vec![(0, definitions.clone())];
    for step in steps(history) {
        let change = definitions.apply(&step);
        pauses.apply(&step, change.as_ref());
        if let Some(change) = change {
            count_change(&step, &change, verdict);
            definitions_by_entry.push((step.log_position.index, definitions.clone()));
        }
        check_grant(&step, &definitions, &pauses, verdict);
    }
    for operation in history.operations() {
        check_not_found_reply(history, &operation, &definitions_by_entry, verdict);
    }
}

fn administers_template(step: &Step) -> bool {
    step.command.administered_resource().is_some_and(ResourceName::is_template)
}

/// The operator's pauses of whole resources and templates.
#[derive(Default)]
struct Pauses<'a> {
    by_name: BTreeMap<&'a ResourceName, ActivePause<'a>>,
}

struct ActivePause<'a> {
    /// `None` if the pause lasts until a resume.
    until: Option<ClusterTime>,
    /// The instances that the operator has resumed since the pause of their template began.
    resumed: BTreeSet<&'a ResourceName>,
}

impl<'a> Pauses<'a> {
    fn apply(&mut self, step: &Step<'a>, change: Option<&Change>) {
        match (step.command, step.result) {
            // An empty key stands for the whole resource.
            (Command::PauseResource(command), Ok(_)) if command.key.is_empty() => {
                let until = command.pause.left.map(|left| step.now.cluster + left);
                self.by_name.insert(&command.resource, ActivePause { until, resumed: BTreeSet::new() });
            }
            (Command::ResumeResource(command), Ok(_)) if command.key.is_empty() => {
                self.by_name.remove(&command.resource);
                for paused in self.by_name.values_mut() {
                    paused.resumed.insert(&command.resource);
                }
            }
            _ => {}
        }
        if let Some(change) = change {
            let is_deleted_template =
                |name: &ResourceName| name.is_template() && step.deleted_resource() == Some(name);
            self.by_name.retain(|name, _| !change.resets(name) && !is_deleted_template(name));
        }
    }

    /// Whether the pause of `paused`, which is `name` or its template, forbids a grant for `name`.
    fn forbids_grant(&self, paused: &ResourceName, name: &ResourceName, now: ClusterTime) -> bool {
        let Some(pause) = self.by_name.get(paused) else { return false };
        let is_resumed_instance = paused != name && pause.resumed.contains(name);
        !is_resumed_instance && pause.until.is_none_or(|until| now < until)
    }
}

fn check_grant(step: &Step, definitions: &Definitions, pauses: &Pauses, verdict: &mut Verdict) {
    let Some((target, grant)) = step.new_grant() else { return };
    let name = target.resource;
    let Some(definition) = definitions.get(name) else {
        return verdict.add_violation(
            "templates",
            format!("{name} has no definition, and grants"),
            vec![step.to_string()],
        );
    };
    if [name, &definition.name].iter().any(|paused| pauses.forbids_grant(paused, name, step.now.cluster)) {
        verdict.add_violation("templates", format!("{name} is paused, and grants"), vec![step.to_string()]);
    }
    if !definition.name.is_template() {
        return;
    }
    verdict.count("instance granted", 1);
    verdict.count("instance granted as an alternative", u64::from(grant.alternative > 0));
    for usage in &grant.usage {
        let limit = definition.limits.iter().find(|limit| limit.name == usage.limit);
        if limit.is_none_or(|limit| limit.kind.amount() != usage.amount) {
            let message = format!("limit {} of {name} differs from that of {}", usage.limit, definition.name);
            verdict.add_violation("templates", message, vec![format!("{definition:?}"), step.to_string()]);
        }
    }
}

/// The node may have replied from any state that it had between the request's arrival and the reply. It may
/// report an unknown resource only if one of these states lacks a definition that the request needs.
fn check_not_found_reply(
    history: &History,
    operation: &Operation,
    definitions_by_entry: &[(u64, Definitions)],
    verdict: &mut Verdict,
) {
    let Command::Acquire(acquire) = &operation.call.command else { return };
    let Some((replied_at, Err(CommandError::ResourceNotFound))) = operation.answer() else { return };
    let Some((arrived_at, node)) = operation.arrivals.last() else { return };

    // A node can take a request and apply an entry at the same instant, in either order.
    let before = arrived_at.saturating_sub(Nanos(1));
    let first_index = last_applied_index(history, *node, before);
    // A node that restarts while its reply is under way has applied less for a moment.
    let last_index = last_applied_index(history, *node, replied_at).max(first_index);
    let state_at_arrival = definitions_by_entry.partition_point(|(index, _)| *index <= first_index) - 1;
    let mut possible_states =
        definitions_by_entry[state_at_arrival..].iter().take_while(|(index, _)| *index <= last_index);
    if possible_states.all(|(_, definitions)| defines_all_resources(definitions, acquire)) {
        let message =
            "a request fails with an unknown resource, although all its resources have a definition"
                .to_owned();
        verdict.add_violation("templates", message, vec![format!("{operation:?}")]);
    }
}

fn defines_all_resources(definitions: &Definitions, acquire: &Acquire) -> bool {
    acquire.resources().all(|name| definitions.get(name).is_some())
}

/// The last entry that the node had applied, or received in a snapshot, by the time `at`.
fn last_applied_index(history: &History, node: NodeId, at: Nanos) -> u64 {
    let applied = &history.applied[..history.applied.partition_point(|applied| applied.at <= at)];
    let applied = applied.iter().rfind(|applied| applied.node == node).map(|applied| applied.entry.index);
    let restored = history.restored.iter().rfind(|restored| restored.node == node && restored.at <= at);
    applied.max(restored.map(|restored| restored.index)).unwrap_or_default()
}

/// Counts the kinds of change that the run covered.
/// A template is "inside another" if a wider template matches its names too.
fn count_change(step: &Step, change: &Change, verdict: &mut Verdict) {
    let replaces_definition = change.redefines(change.name).is_some();
    let case = match (step.command, change.name.is_template()) {
        (Command::UpdateResource(_), true) if replaces_definition => "template updated",
        (Command::PauseResource(_), true) => "template paused",
        (Command::ResumeResource(_), true) => "template resumed",
        (Command::CreateResource(..), true) if replaces_definition => "template created inside another",
        (Command::DeleteResource(_), true) if replaces_definition => "template deleted inside another",
        (Command::DeleteResource(_), true) => "template deleted with its instances",
        (Command::CreateResource(..), false) if replaces_definition => "override added",
        (Command::DeleteResource(_), false) if replaces_definition => "override removed",
        _ => return,
    };
    verdict.count(case, 1);
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{CommandOutcome, Label, Pause, PauseResource, StoredResource};

    use super::{super::history_builder::*, *};
    use crate::history::{Call, Reply};

    #[test]
    fn an_instance_must_not_grant_while_its_template_is_paused() {
        // The template is paused from 10 ms to 1,010 ms.
        for (granted_ms, is_valid) in [(1_100, true), (900, false)] {
            let template = template_with_max(resource_with_slots(1), 1);
            let mut run = HistoryBuilder::new(template.clone());
            let pause = Pause { left: Some(Nanos::from_secs(1)), reason: Label::default() };
            let command = PauseResource::new(template.name.clone(), Label::default(), pause);
            let stored = Ok(CommandOutcome::Stored(StoredResource::new(template, 1)));
            run.log_at_ms(10, Command::PauseResource(command), stored);
            run.log_at_ms(granted_ms, acquire("a"), permit_with_slot(1, 0));
            if is_valid { run.passes(check) } else { run.violates("templates", check) }
        }
    }

    #[test]
    fn a_not_found_error_is_a_violation_if_a_template_matches_the_name() {
        let mut run = HistoryBuilder::new(template_with_max(resource_with_slots(1), 1));
        let op = run.request_at_ms(10, Call::new(acquire("a")));
        run.history.arrive(Nanos::from_millis(11), op, ONLY_NODE);
        run.reply_at_ms(12, op, Reply::Command(Err(CommandError::ResourceNotFound)));
        run.violates("templates", check);
    }
}
