//! Property tests for templates.
//! An instance must behave like a resource that was defined directly.

use std::sync::Arc;

use proptest::{collection::vec, prelude::*, sample::select};

use crate::{
    Limiter, LogVersion,
    model::*,
    tests::{
        START, apply_to_copy,
        generate::{any_command, elapsed_time, permit_command, random_log},
    },
};

/// The command with each resource's name replaced. A definition that becomes a template gets the default
/// rules for instances.
fn rename_resources(command: &Command, mut new_name: impl FnMut(&ResourceName) -> String) -> Command {
    let mut rename = |name: &mut ResourceName| *name = ResourceName::or_template(&new_name(name)).unwrap();
    let mut redefine = |resource: &mut Resource| {
        rename(&mut resource.name);
        resource.instances = resource.name.is_template().then(InstanceRules::default);
    };
    let mut command = command.clone();
    match &mut command {
        Command::CreateResource(resource, _) => redefine(resource),
        Command::UpdateResource(update) => redefine(&mut update.resource),
        Command::Acquire(acquire) | Command::AcquireFrom { acquire, .. } => {
            let acquire = Arc::make_mut(acquire);
            rename(&mut acquire.resource);
            for other in &mut acquire.alternatives {
                rename(&mut other.resource);
            }
        }
        Command::DeleteResource(delete) => rename(&mut delete.name),
        Command::PauseResource(change) => rename(&mut change.resource),
        Command::ResumeResource(change) => rename(&mut change.resource),
        Command::SetKeyState(change) => rename(&mut change.resource),
        Command::Report(report) => rename(&mut report.resource),
        _ => {}
    }
    command
}

/// Removes the parts of a command for which an instance is allowed to differ from the directly defined
/// resource in `direct`.
fn remove_allowed_differences(command: &Command, direct: &Limiter) -> Command {
    let mut command = command.clone();
    match &mut command {
        Command::CreateResource(resource, _) => {
            // Allow the maximum number of counters, because the error for too many depends on which idle
            // counters are still stored.
            for limit in &mut resource.limits {
                limit.max_scope_values = Limit::MAX_SCOPE_VALUES;
            }
        }
        Command::Report(report) => {
            // Drop the id of an ended permit. An instance that was removed cannot tell whether such a report
            // is outdated or a duplicate.
            report.permit.take_if(|permit| direct.view().holder(*permit).is_none());
            // Clear this flag, because only instances fully trust the limit amounts that a vendor reports for
            // one LLM model.
            report.answer.is_per_model = false;
        }
        Command::Release(Release { answer: Some(answer), .. }) => answer.is_per_model = false,
        _ => {}
    }
    command
}

/// The parts of a result that must be equal for an instance and a directly defined resource.
#[derive(Debug, PartialEq)]
enum Decision<'a> {
    Granted { permit: PermitId, key: &'a Label },
    Denied { retry_after: Option<Nanos> },
}

fn decision(result: &CommandResult) -> Option<Decision<'_>> {
    match result {
        Ok(CommandOutcome::Granted(grant)) => {
            Some(Decision::Granted { permit: grant.permit, key: &grant.key })
        }
        Ok(CommandOutcome::Denied(denial)) => Some(Decision::Denied { retry_after: denial.retry_after }),
        _ => None,
    }
}

fn template_or_instance_name() -> impl Strategy<Value = &'static str> {
    select(vec!["a/*", "a/b/*", "a/x", "a/y", "a/b/x", "a/b/y"])
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_template_instance_makes_the_same_decisions_as_a_directly_defined_resource(log in random_log(permit_command(), 40)) {
        let mut direct = Limiter::new(LogVersion::LATEST);
        let mut templated = Limiter::new(LogVersion::LATEST);
        let mut stamp = START;
        for entry in &log {
            stamp = stamp.after(entry.elapsed);
            for command in &entry.commands {
                let command = &remove_allowed_differences(command, &direct);
                // One limiter defines `acme/tenant`, and the other the template `acme/*`. All other commands
                // name `acme/tenant`.
                let last_segment = if matches!(command, Command::CreateResource(..)) { "*" } else { "tenant" };
                let direct_command = rename_resources(command, |name| format!("{name}/tenant"));
                let (next_direct, expected) = apply_to_copy(&direct, stamp, &[direct_command]);
                let templated_command = rename_resources(command, |name| format!("{name}/{last_segment}"));
                let (next_templated, results) = apply_to_copy(&templated, stamp, &[templated_command]);
                prop_assert_eq!(decision(&results[0]), decision(&expected[0]), "{:?}", command);
                direct = next_direct;
                templated = next_templated;
            }
        }
    }

    #[test]
    fn a_change_to_a_template_eventually_reaches_all_its_instances(
        entries in vec((elapsed_time(), vec((any_command(), template_or_instance_name()), 1..12)), 1..20),
        seed_log in random_log(permit_command(), 2),
    ) {
        // Every generated log begins by creating a random resource. Use that definition for the template
        // `a/*`.
        let create = rename_resources(&seed_log[0].commands[0], |_| "a/*".to_owned());
        let (mut limiter, _) = apply_to_copy(&Limiter::new(LogVersion::LATEST), START, &[create]);
        let mut stamp = START;
        for (elapsed, commands) in entries {
            stamp = stamp.after(elapsed);
            let commands: Vec<_> =
                commands.iter().map(|(command, name)| rename_resources(command, |_| (*name).to_owned())).collect();
            (limiter, _) = apply_to_copy(&limiter, stamp, &commands);
            prop_assert_eq!(&Limiter::decode(&limiter.encode()).unwrap(), &limiter);
        }

        // Apply empty log entries until all template changes are processed. Then each instance must match its
        // template.
        while limiter.view().has_pending_template_changes() {
            (limiter, _) = apply_to_copy(&limiter, stamp, &[]);
        }
        for state in limiter.resources.iter().filter(|state| state.origin.instance.is_some()) {
            let template = limiter.template_for(&state.definition().name).unwrap();
            prop_assert_eq!(state.origin.template(), Some(&template.definition().name));
            prop_assert_eq!(&state.limits.written_definition().limits, &template.definition().limits);
        }
    }
}
