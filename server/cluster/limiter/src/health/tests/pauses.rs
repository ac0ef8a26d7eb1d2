//! Checks that pausing a resource or an API key blocks new permits, and changes nothing else.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::{
    Limiter,
    model::*,
    tests::{
        Transition, apply_to_copy, counter_usage, for_each_transition,
        generate::{permit_command, random_log},
        new_grant,
    },
};

const ENTRIES_MAX: usize = 60;

/// The resources that `random_log` creates.
const RESOURCES: [&str; 2] = ["acme", "zeta"];

/// The test tries to renew the permits whose ids are below this number.
const RENEWED_PERMITS: u64 = 12;

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn pausing_a_resource_or_api_key_blocks_only_new_permits(log in random_log(permit_command(), ENTRIES_MAX)) {
        let mut model = AvailabilityModel::default();
        // The commands that a pause must not affect: renewals of the first permits, and retries of granted
        // requests.
        let mut repeatable: Vec<Command> =
            (0..RENEWED_PERMITS).map(|id| Command::Renew(Renew { permit: PermitId(id), lease: None })).collect();
        for_each_transition(&log, |Transition { before, stamp, command, result, after }| {
            if let Some((acquire, grant)) = new_grant(command, result) {
                prop_assert!(model.allows(&acquire.resource, &grant.key, stamp.cluster), "{grant:?} violates {model:?}");
                if acquire.request_id.is_some() {
                    repeatable.push(command.clone());
                }
            }

            // A pause or a resume must not affect existing permits or counters.
            let may_pause_or_resume = matches!(
                command,
                Command::PauseResource(_) | Command::ResumeResource(_) | Command::SetKeyState(_) | Command::Report(_)
            );
            if may_pause_or_resume && result.is_ok() {
                model.record(command, stamp.cluster);
                let (without_command, _) = apply_to_copy(before, stamp, &[]);
                check_permits_are_unchanged(&without_command, after, command)?;
                for name in RESOURCES.map(|name| ResourceName::new(name).unwrap()) {
                    check_counters_are_unchanged(before, &without_command, after, stamp, command, &name)?;
                }
                // Disabling a key is meant to stop the renewal of its leases.
                if !matches!(command, Command::SetKeyState(_)) {
                    check_renewals_and_replays_match(&without_command, after, stamp, &repeatable)?;
                }
            }
            Ok(())
        })?;
    }
}

/// A resource and one of its keys. An empty key stands for the whole resource.
type Target = (ResourceName, Label);

/// The pauses and key states that operators and vendors have requested so far.
#[derive(Debug, Default)]
struct AvailabilityModel {
    /// The end of each operator's pause. `None` if it lasts until a resume.
    operator_pauses: BTreeMap<Target, Option<ClusterTime>>,
    key_states: BTreeMap<Target, KeyState>,
    /// The end of each pause that the vendor has requested.
    vendor_pauses: BTreeMap<Target, ClusterTime>,
}

impl AvailabilityModel {
    /// Updates the model with a command that the limiter has accepted.
    fn record(&mut self, command: &Command, now: ClusterTime) {
        match command.clone() {
            Command::PauseResource(PauseResource { resource, key, pause, .. }) => {
                self.operator_pauses.insert((resource, key), pause.left.map(|left| now + left));
            }
            Command::ResumeResource(ResumeResource { resource, key, all_keys }) => {
                self.operator_pauses.remove(&(resource.clone(), key.clone()));
                let every_key = all_keys && key.is_empty();
                self.vendor_pauses.retain(|(paused_resource, paused_key), _| {
                    let is_resumed = *paused_resource == resource && (every_key || *paused_key == key);
                    !is_resumed
                });
            }
            Command::SetKeyState(SetKeyState { resource, key, state }) => {
                self.key_states.insert((resource, key), state);
            }
            Command::Report(report) => {
                // Model only reports that certainly pause a whole key or resource. A report with a permit, a
                // known outcome or a named limit may pause just some calls.
                let Report { resource, key, permit: None, outcome: CallOutcome::Unknown, answer, .. } =
                    *report
                else {
                    return;
                };
                let Some(wait) = answer.wait else { return };
                if !answer.exhausted.is_empty() || answer.concerns.is_some() {
                    return;
                }
                let until = self.vendor_pauses.entry((resource, key)).or_insert(now + wait);
                *until = (*until).max(now + wait);
            }
            _ => {}
        }
    }

    /// Whether the key may get a permit: it is active, and neither it nor its resource is paused.
    fn allows(&self, resource: &ResourceName, key: &Label, now: ClusterTime) -> bool {
        let state =
            self.key_states.get(&(resource.clone(), key.clone())).copied().unwrap_or(KeyState::Active);
        state == KeyState::Active
            && !self.is_paused(resource, &Label::default(), now)
            && !self.is_paused(resource, key, now)
    }

    fn is_paused(&self, resource: &ResourceName, key: &Label, now: ClusterTime) -> bool {
        let target = (resource.clone(), key.clone());
        let by_vendor = self.vendor_pauses.get(&target).is_some_and(|until| now < *until);
        let by_operator =
            self.operator_pauses.get(&target).is_some_and(|until| until.is_none_or(|until| now < until));
        by_vendor || by_operator
    }
}

/// Checks that both limiters give the same results for the renewals and the retries among `commands`.
fn check_renewals_and_replays_match(
    without_command: &Limiter,
    after: &Limiter,
    stamp: Stamp,
    commands: &[Command],
) -> Result<(), TestCaseError> {
    for command in commands {
        let results = |limiter| apply_to_copy(limiter, stamp, std::slice::from_ref(command)).1;
        let expected = results(without_command);
        let replayed = matches!(&expected[0], Ok(CommandOutcome::Granted(grant)) if grant.replayed);
        if replayed || matches!(command, Command::Renew(_)) {
            prop_assert_eq!(expected, results(after));
        }
    }
    Ok(())
}

/// Checks that an operator's command or a report has changed no permit, except the permit that the report is
/// about.
fn check_permits_are_unchanged(
    without_command: &Limiter,
    after: &Limiter,
    command: &Command,
) -> Result<(), TestCaseError> {
    let mut expected = without_command.permits.table().clone();
    if let Command::Report(report) = command
        && let Some(id) = report.permit
    {
        // A report of a failure marks its permit, so that the release does not count the failure again.
        let failures = [CallOutcome::Throttled, CallOutcome::ServerError, CallOutcome::Timeout];
        expected.note_report(id, failures.contains(&report.outcome));

        if let Some(reported) = after.permits.get(id) {
            // Allow a report of a timeout to extend how long the permit keeps its slots, and to set its call
            // id.
            if let Some(slots) = expected.slots_mut(id) {
                slots.clone_from(&reported.slots);
            }
            if let Some(call) = reported.call_id {
                expected.note_call(id, call);
            }
            // Amounts that the vendor states settle the debits of this permit, and of no other.
            if !report.answer.amounts.is_empty()
                && let Some(debits) = expected.debits_mut(id)
            {
                debits.clone_from(&reported.debits);
            }
        }
    }
    prop_assert!(expected == *after.permits.table(), "the command changed a permit");
    prop_assert!(
        without_command.permits.request_ids() == after.permits.request_ids(),
        "the command changed the request ids"
    );
    Ok(())
}

/// Checks that an operator's command or a report has changed no counter of the resource `name`, except where
/// it is meant to. `without_command` is the state `before`, advanced to `stamp` without the command.
fn check_counters_are_unchanged(
    before: &Limiter,
    without_command: &Limiter,
    after: &Limiter,
    stamp: Stamp,
    command: &Command,
    name: &ResourceName,
) -> Result<(), TestCaseError> {
    let stored = before.at(stamp).resource(name);
    let report = match command {
        Command::Report(report) if report.resource == *name => Some(report),
        _ => None,
    };

    // Skip the check in three cases. First, a resume restores limits that were lowered to an amount that the
    // vendor reported.
    let is_tightened = stored
        .as_ref()
        .is_some_and(|stored| stored.vendor.tightened.iter().any(|limit| limit.amount < limit.defined));
    // Second, a report with the vendor's limit amounts or remaining quotas is meant to change our counters.
    let reports_quotas = report.is_some_and(|report| !report.answer.limits.is_empty());
    // Third, a resume ends temporary restrictions, which may have reduced the number of slots.
    let ends_restrictions = matches!(command, Command::ResumeResource(_))
        && !without_command.view().restrictions(name).is_empty();
    if is_tightened || reports_quotas || ends_restrictions {
        return Ok(());
    }

    let mut expected = counter_usage(without_command, stamp, name);
    let mut actual = counter_usage(after, stamp, name);
    // Exclude the limits that a report about a permit may change: limits whose dimension it states an amount
    // for, and windows that open with their first request.
    if let Some(report) = report
        && report.permit.is_some()
        && let Some(stored) = &stored
    {
        for limit in &stored.resource.limits {
            let is_stated =
                limit.dimension.as_ref().is_some_and(|name| report.answer.amounts.contains_key(name));
            if is_stated || limit.kind.opens_with_first_request() {
                expected.retain(|(limit_name, _), _| *limit_name != limit.name);
                actual.retain(|(limit_name, _), _| *limit_name != limit.name);
            }
        }
    }
    prop_assert_eq!(expected, actual);
    Ok(())
}
