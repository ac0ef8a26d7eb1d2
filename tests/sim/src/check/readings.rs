//! Checks S13 from the clients' view: all nodes interpret a vendor's responses alike.
//!
//! Any node that interprets a vendor's response must use the resource's feedback rules. A report that names
//! only a recently released permit must be accepted.
//!
//! `docs/reference/guarantees.md` defines S13.

use std::collections::BTreeMap;

use tollgate_limiter::{Command, CommandError, CommandOutcome, Label, Nanos, PermitId, ResourceName};

use super::Verdict;
use crate::history::{History, Operation};

/// A resource remembers this many released permits, so that a later report needs to name only the permit.
const RELEASED_PERMITS_REMEMBERED: usize = 1_000;

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let operations = history.operations();
    check_nodes_use_the_preset(history, &operations, verdict);
    check_reports_after_release(&operations, verdict);
}

/// Checks that nodes use the vendor's preset (its built-in feedback rules) that the simulated account was
/// created with.
fn check_nodes_use_the_preset(history: &History, operations: &[Operation], verdict: &mut Verdict) {
    let vendors: BTreeMap<&ResourceName, &Label> = operations
        .iter()
        .filter_map(|operation| match &operation.call.command {
            Command::CreateResource(resource, _) => Some((&resource.name, &resource.feedback.vendor)),
            _ => None,
        })
        .collect();
    let Some(vendor) = history.account.as_ref().and_then(|(resource, _)| vendors.get(resource)) else {
        return;
    };
    // A lookup records which vendor's preset a node chose to interpret one response.
    for lookup in &history.preset_lookups {
        verdict.count("S13 answers read by nodes", 1);
        if lookup.vendor != **vendor {
            let message = format!("node {} reads an answer of {vendor} without its preset", lookup.node);
            verdict.add_violation("S13", message, vec![format!("{lookup:?}")]);
        }
    }
}

fn check_reports_after_release(operations: &[Operation], verdict: &mut Verdict) {
    let mut released = BTreeMap::<PermitId, Nanos>::new();
    for operation in operations {
        if let (Command::Release(release), Some((at, Ok(CommandOutcome::Released(..))))) =
            (&operation.call.command, operation.answer())
        {
            released.entry(release.permit).or_insert(at);
        }
    }
    for operation in operations {
        let (Command::Report(report), Some((_, answer))) = (&operation.call.command, operation.answer())
        else {
            continue;
        };
        let Some(released_at) = report.permit.and_then(|permit| released.get(&permit)) else { continue };
        let later_releases = released.values().filter(|at| *at > released_at).count();
        let may_precede_release = operation.invoked_at < *released_at;
        let may_be_forgotten = later_releases >= RELEASED_PERMITS_REMEMBERED;
        if may_precede_release || may_be_forgotten {
            continue;
        }
        verdict.count("S13 reports after the release", 1);
        if matches!(answer, Err(CommandError::Invalid(_))) {
            let message =
                "a report is refused, though it names a permit that was released just now".to_owned();
            verdict.add_violation("S13", message, vec![format!("{operation:?}")]);
        }
    }
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::{CallOutcome, Report, VendorAnswer, Violation};

    use super::{super::history_builder::*, *};
    use crate::{fleet::Account, history::PresetLookup};

    #[test]
    fn a_node_must_not_interpret_a_response_without_the_vendors_preset() {
        for (vendor, is_valid) in [("acme", true), ("", false)] {
            let mut resource = resource_with_slots(1);
            resource.feedback.vendor = Label::new("acme").unwrap();
            let mut run = HistoryBuilder::new(resource);
            run.history.account = Some((resource_name(), Account::Private));
            let permit = PermitId(1);
            let vendor = Label::new(vendor).unwrap();
            run.history.preset_lookups.push(PresetLookup { permit, node: 2, at: Nanos::ZERO, vendor });
            if is_valid { run.passes(check) } else { run.violates("S13", check) }
        }
    }

    #[test]
    fn a_report_for_a_recently_released_permit_must_be_accepted() {
        let report = Command::from(Report {
            team: None,
            resource: resource_name(),
            key: Label::default(),
            permit: Some(PermitId(1)),
            outcome: CallOutcome::Throttled,
            answer: VendorAnswer::default(),
            operation: Label::default(),
            consumer: Label::default(),
            subject: Label::default(),
            endpoint: Label::default(),
            call_id: None,
        });
        let refused = Err(CommandError::Invalid(Violation::new("key", "is required")));
        for (answer, is_valid) in [
            (Ok(CommandOutcome::Reported(Nanos::ZERO, tollgate_limiter::Retries::Allowed)), true),
            (refused, false),
        ] {
            let mut run = HistoryBuilder::new(resource_with_slots(1));
            run.logged_call_ms(0..1, acquire("a"), permit_with_slot(1, 0));
            run.logged_call_ms(2..3, release_permit(1), released());
            run.unlogged_call_ms(4..5, report.clone(), answer);
            if is_valid { run.passes(check) } else { run.violates("S13", check) }
        }
    }
}
