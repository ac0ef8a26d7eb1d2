//! Checks two properties of instances:
//!
//! * S8: nodes that have applied the same entry have the same instances.
//! * No request creates an instance beyond its template's `max_instances`.
//!
//! This checker also counts the creations and removals, which the log does not show.
//!
//! An `InstanceList` has one node's instances at one log
//! index.
//!
//! `docs/reference/guarantees.md` defines S8.

use std::collections::BTreeMap;

use tollgate_limiter::{Command, CommandError, Nanos, ResourceName};

use super::{Verdict, definitions::Definitions, log_steps::steps};
use crate::history::{History, InstanceList, Operation};

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let instance_lists = check_instance_lists_agree(history, verdict);
    if !instance_lists.is_empty() {
        check_max_instances(history, &instance_lists, verdict);
        count_life_cycles(history, &instance_lists, verdict);
    }
}

/// Returns one list per log index, in order. Reports a violation if two lists of an index differ.
fn check_instance_lists_agree<'a>(history: &'a History, verdict: &mut Verdict) -> Vec<&'a InstanceList> {
    let mut by_index = BTreeMap::<u64, &InstanceList>::new();
    for instance_list in &history.instance_lists {
        let first = *by_index.entry(instance_list.index).or_insert(instance_list);
        verdict.count("S8 instances compared", u64::from(first.node != instance_list.node));
        if !have_same_state(first, instance_list) {
            let message = format!("nodes have different instances at entry {}", instance_list.index);
            verdict.add_violation("S8", message, vec![format!("{first:?}"), format!("{instance_list:?}")]);
        }
    }
    by_index.into_values().collect()
}

fn have_same_state(one: &InstanceList, other: &InstanceList) -> bool {
    one.resources == other.resources
        && one.has_pending_template_changes == other.has_pending_template_changes
        && one.next_due == other.next_due
}

/// Checks that each new instance fits within its template's maximum.
///
/// A changed definition may lower the maximum, or move resources to a full template. So two consecutive lists
/// are skipped if a definition changed between them, or an earlier change had not yet reached all instances.
fn check_max_instances(history: &History, instance_lists: &[&InstanceList], verdict: &mut Verdict) {
    let mut definitions = Definitions::default();
    let mut steps = steps(history).peekable();
    for (before, after) in instance_lists.iter().zip(&instance_lists[1..]) {
        let mut definitions_changed = before.has_pending_template_changes;
        // Follow the log up to the index of the later list.
        while let Some(step) = steps.next_if(|step| step.log_position.index <= after.index) {
            definitions_changed |= definitions.apply(&step).is_some();
            let is_full = matches!(step.result, Err(CommandError::TooManyInstances { .. }));
            verdict.count("instance refused in the log by a full template", u64::from(is_full));
        }
        if definitions_changed {
            continue;
        }
        for name in instances_only_in(after, before) {
            let template = after.resources[name].as_ref();
            let count = after.resources.values().filter(|other| other.as_ref() == template).count();
            let max =
                definitions.get(name).and_then(|template| template.instances).map_or(0, |rules| rules.max);
            if count > max as usize {
                let message =
                    format!("{name} is created as one of {count} instances, where {max} are allowed");
                verdict.add_violation(
                    "templates",
                    message,
                    vec![format!("{before:?}"), format!("{after:?}")],
                );
            }
        }
    }
}

/// Counts the ways in which instances were created and removed, to show what the run covered. Checks nothing.
fn count_life_cycles(history: &History, instance_lists: &[&InstanceList], verdict: &mut Verdict) {
    let entries: BTreeMap<_, _> = history.log().map(|entry| (entry.index, entry)).collect();
    let operations = history.operations();
    // The term in which each instance was last removed.
    let mut removal_term = BTreeMap::<&ResourceName, u64>::new();
    for (before, after) in instance_lists.iter().zip(&instance_lists[1..]) {
        let entries_between = || entries.range(before.index + 1..=after.index).map(|(_, entry)| entry);
        let Some(term) = entries_between().next_back().map(|entry| entry.term) else { continue };
        let commands = || entries_between().flat_map(|entry| &entry.commands);
        for name in instances_only_in(after, before) {
            verdict.count("instance created", 1);
            let requests = commands().filter(|command| is_request_for(command, name)).count();
            verdict.count("instance created by concurrent requests", u64::from(requests > 1));
            if let Some(removal_term) = removal_term.get(name) {
                verdict.count("instance created again", 1);
                verdict.count("instance created again under another leader", u64::from(*removal_term < term));
            }
        }
        // An instance that disappears was idle, unless a deletion or a changed template can explain it.
        let is_deletion = |command: &Command| matches!(command, Command::DeleteResource(_));
        if before.has_pending_template_changes || commands().any(is_deletion) {
            continue;
        }
        for name in instances_only_in(before, after) {
            verdict.count("idle instance removed", 1);
            let has_waiter =
                operations.iter().any(|operation| waits_for(operation, name, before.at, after.at));
            verdict.count("instance removed while a request waited", u64::from(has_waiter));
            removal_term.insert(name, term);
        }
    }
}

/// The instances of `instance_list` for which `other` has no resource.
fn instances_only_in<'a>(
    instance_list: &'a InstanceList,
    other: &'a InstanceList,
) -> impl Iterator<Item = &'a ResourceName> {
    // The list maps each resource to its template. A resource without one has its own definition, and is no
    // instance.
    let instances =
        instance_list.resources.iter().filter(|(_, template)| template.is_some()).map(|(name, _)| name);
    instances.filter(|name| !other.resources.contains_key(*name))
}

fn is_request_for(command: &Command, name: &ResourceName) -> bool {
    matches!(command, Command::Acquire(acquire) if acquire.resource == *name)
}

/// Whether the operation is a request for `name` that may wait, had arrived before `from`, and got its reply
/// after `to`.
fn waits_for(operation: &Operation, name: &ResourceName, from: Nanos, to: Nanos) -> bool {
    matches!(&operation.call.command, Command::Acquire(acquire) if acquire.resources().any(|other| other == name))
        && !operation.call.max_wait.is_zero()
        && operation.arrivals.last().is_some_and(|(arrived_at, _)| *arrived_at < from)
        && operation.answer().is_some_and(|(replied_at, _)| to < replied_at)
}

#[cfg(test)]
mod tests {
    use super::{super::history_builder::*, *};

    /// The instances that node 1 has at this log index.
    fn instances_at_index(index: u64, instances: &[&str]) -> InstanceList {
        let instance = |name: &&str| {
            (ResourceName::new(name).unwrap(), Some(template_with_max(resource_with_slots(1), 1).name))
        };
        let resources = instances.iter().map(instance).collect();
        InstanceList {
            at: Nanos::ZERO,
            node: 1,
            index,
            resources,
            has_pending_template_changes: false,
            next_due: None,
        }
    }

    #[test]
    fn nodes_with_different_instances_at_the_same_log_index_are_a_violation() {
        let mut run = HistoryBuilder::new(template_with_max(resource_with_slots(1), 1));
        run.history.instance_lists = vec![
            instances_at_index(2, &[RESOURCE_NAME]),
            InstanceList { node: 2, ..instances_at_index(2, &[]) },
        ];
        run.violates("S8", check);
    }

    #[test]
    fn creating_more_instances_than_the_template_allows_is_a_violation() {
        for (max, is_valid) in [(2, true), (1, false)] {
            let mut run = HistoryBuilder::new(template_with_max(resource_with_slots(1), max));
            run.log_at_ms(1, acquire("a"), permit_with_slot(1, 0));
            run.log_at_ms(2, acquire("b"), denied());
            run.history.instance_lists = vec![
                instances_at_index(2, &[]),
                instances_at_index(3, &[RESOURCE_NAME]),
                instances_at_index(4, &[RESOURCE_NAME, "crm/other"]),
            ];
            if is_valid { run.passes(check) } else { run.violates("templates", check) }
        }
    }
}
