//! Checks the log entries before [`LogVersion::CONTROLLER_RESTRICTS`], where the limiter itself lowers a
//! concurrency limit if the vendor refuses calls. Lowering it takes at least three refusals. The new limit
//! must be at least the smallest number of other calls that were in flight at a refusal, because the vendor
//! had accepted those calls.
//!
//! This is part of guarantee S13 in `docs/reference/guarantees.md`: a vendor's feedback restricts calls only
//! with evidence.

use std::collections::BTreeSet;

use tollgate_limiter::{CallOutcome, ClusterTime, Grant, LogVersion, PermitId};

use super::{
    Verdict,
    log_steps::{Step, first_definition, steps},
    occupancy::only_concurrency_limit,
};
use crate::history::History;

const REFUSALS_MIN: usize = 3;

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let Some((account_resource, _)) = &history.account else { return };
    let resource = first_definition(history, account_resource);
    let Some((_, concurrency)) = resource.and_then(only_concurrency_limit) else { return };
    let mut checker = SlotChecker::new(u64::from(concurrency.slots));
    for step in steps(history).take_while(|step| step.log_version < LogVersion::CONTROLLER_RESTRICTS) {
        if let Some(call) = step.reported_call()
            && call.outcome == CallOutcome::Throttled
        {
            checker.record_refusal(call.permit, step.now.cluster);
        }
        if let Some(permit) = step.ended_permit() {
            checker.end_call(permit);
        }
        if let Some(grant) = step.new_grant_for(account_resource) {
            checker.begin_call(grant, step.now.cluster);
            checker.check_grant(grant, &step, verdict);
        }
    }
}

/// Collects the evidence about the vendor's concurrency, and compares grants with it.
struct SlotChecker {
    defined_slots: u64,
    /// The unreleased permits, each with the end of its lease.
    in_flight: Vec<(PermitId, ClusterTime)>,
    refused: BTreeSet<PermitId>,
    /// The smallest number of other calls in flight at any refusal.
    fewest_accepted: u64,
}

impl SlotChecker {
    fn new(defined_slots: u64) -> SlotChecker {
        SlotChecker {
            defined_slots,
            in_flight: Vec::new(),
            refused: BTreeSet::new(),
            fewest_accepted: defined_slots,
        }
    }

    fn begin_call(&mut self, grant: &Grant, now: ClusterTime) {
        self.in_flight.push((grant.permit, now + grant.lease.unwrap_or_default()));
    }

    fn end_call(&mut self, permit: PermitId) {
        self.in_flight.retain(|(other, _)| *other != permit);
    }

    fn record_refusal(&mut self, permit: PermitId, now: ClusterTime) {
        self.refused.insert(permit);
        let others = self.in_flight.iter().filter(|(other, lease_end)| *other != permit && now < *lease_end);
        self.fewest_accepted = self.fewest_accepted.min(others.count() as u64);
    }

    /// If the grant shows a different number of slots than is defined, the refusals so far must justify that
    /// number.
    fn check_grant(&self, grant: &Grant, step: &Step, verdict: &mut Verdict) {
        let Some(usable) = grant.usage.first().map(|limit| limit.amount) else { return };
        if usable == self.defined_slots {
            return;
        }
        verdict.count("S13 grants with fewer usable slots", 1);
        let valid_slots = self.fewest_accepted.max(1)..self.defined_slots;
        if self.refused.len() < REFUSALS_MIN || !valid_slots.contains(&usable) {
            let message = format!(
                "{usable} of {} slots are usable after {} refusals and at least {} accepted calls",
                self.defined_slots,
                self.refused.len(),
                self.fewest_accepted
            );
            verdict.add_violation("S13", message, vec![step.to_string()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use tollgate_limiter::VendorAnswer;

    use super::{super::history_builder::*, *};
    use crate::fleet::Account;

    const BEFORE_CONTROLLER: LogVersion = LogVersion(LogVersion::CONTROLLER_RESTRICTS.0 - 1);
    const ACCEPTED_CALLS: u64 = 2;

    struct Reduction {
        refusals: u64,
        usable: u64,
    }

    /// The vendor works on two calls and refuses some more. The next grant shows `usable` of five slots.
    fn run_with(Reduction { refusals, usable }: Reduction) -> HistoryBuilder {
        let mut run = HistoryBuilder::with_log_version(BEFORE_CONTROLLER, resource_with_slots(5));
        run.history.account = Some((resource_name(), Account::FewerSlots));
        for permit in 1..=ACCEPTED_CALLS + refusals {
            let granted_ms = permit * 10;
            // The accepted calls keep their slots. The refused calls use the next slot in turn.
            let slot = permit.min(ACCEPTED_CALLS + 1) as u32;
            run.log_at_ms(granted_ms, acquire(&permit.to_string()), permit_with_slot(permit, slot));
            if permit > ACCEPTED_CALLS {
                let call_id = permit;
                let release = release_as_refused(permit, call_id, VendorAnswer::default());
                run.log_at_ms(granted_ms + 5, release, released());
            }
        }
        let new_permit = 9;
        let free_slot = 0;
        let usage = Usage { amount: usable, available: 0 };
        run.log_at_ms(500, acquire("later"), with_usage(permit_with_slot(new_permit, free_slot), usage));
        run
    }

    #[test]
    fn lowering_the_concurrency_limit_requires_three_refusals() {
        run_with(Reduction { refusals: 3, usable: 2 }).passes(check);
        run_with(Reduction { refusals: 2, usable: 2 }).violates("S13", check);
    }

    #[test]
    fn a_lowered_concurrency_limit_must_lie_between_the_accepted_and_configured_concurrency() {
        run_with(Reduction { refusals: 3, usable: 1 }).violates("S13", check);
        run_with(Reduction { refusals: 3, usable: 6 }).violates("S13", check);
    }
}
