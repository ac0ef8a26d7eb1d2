//! Follows each permit through the log, and checks that commands treat it as live only until it ends.
//!
//! This is guarantee S6 of `docs/reference/guarantees.md`: released and expired permits never revive.
//! A *replay* returns an earlier grant again to a retry of its request.

use std::collections::BTreeMap;

use tollgate_limiter::{ClusterTime, Command, CommandError, CommandOutcome, Nanos, PermitId, ResourceName};

use crate::{
    check::{
        Verdict,
        definitions::Definitions,
        log_steps::{Step, steps},
    },
    history::History,
};

/// The state of a permit according to the log.
struct PermitState<'a> {
    resource: &'a ResourceName,
    /// `None` for a permit without slots, which has no lease. The limiter may forget such a permit after a
    /// while.
    lease_end: Option<ClusterTime>,
    /// The step that released the permit or deleted its resource.
    ended_by: Option<Step<'a>>,
}

impl PermitState<'_> {
    fn has_ended(&self, now: ClusterTime) -> bool {
        self.ended_by.is_some() || self.lease_end.is_some_and(|end| end <= now)
    }

    fn lease_left(&self, now: ClusterTime) -> Nanos {
        if self.has_ended(now) {
            Nanos::ZERO
        } else {
            self.lease_end.map_or(Nanos::ZERO, |end| end.since(now))
        }
    }
}

pub(super) fn check_log(history: &History, verdict: &mut Verdict) {
    let mut definitions = Definitions::default();
    let mut permits = BTreeMap::<PermitId, PermitState>::new();
    for step in steps(history) {
        let now = step.now.cluster;
        if let Some((target, grant)) = step.new_grant() {
            let lease_end = grant.lease.map(|lease| now + lease);
            permits
                .insert(grant.permit, PermitState { resource: target.resource, lease_end, ended_by: None });
            continue;
        }
        if let Some(change) = definitions.apply(&step) {
            for state in permits.values_mut() {
                if state.ended_by.is_none() && change.resets(state.resource) {
                    state.ended_by = Some(step);
                }
            }
        }
        let Some(permit) = permit_used_by(&step) else { continue };
        check_and_apply_use(permit, permits.get_mut(&permit), step, verdict);
    }
}

/// Checks that the step succeeds only for a live permit, and updates the permit's state, which is `None` if
/// it was never granted.
fn check_and_apply_use<'a>(
    permit: PermitId,
    state: Option<&mut PermitState<'a>>,
    step: Step<'a>,
    verdict: &mut Verdict,
) {
    match state {
        None if step.result.is_ok() => {
            add_violation(verdict, format!("{permit:?} was never granted"), None, step);
        }
        None => {}
        Some(state) if state.has_ended(step.now.cluster) => {
            verdict.count("S6 operations on ended permits", 1);
            if revives(&step) {
                add_violation(
                    verdict,
                    format!("{permit:?} has ended, but is accepted as valid"),
                    state.ended_by,
                    step,
                );
            }
        }
        Some(state) => {
            if *step.result == Err(CommandError::PermitEnded) && state.lease_end.is_some() {
                add_violation(verdict, format!("{permit:?} has not ended, and is refused"), None, step);
            }
            update_live_permit(state, step, verdict);
        }
    }
}

/// Returns the permit that a step renews, releases, gives back or replays.
fn permit_used_by(step: &Step) -> Option<PermitId> {
    match (step.command, step.result) {
        (Command::Renew(renew), _) => Some(renew.permit),
        (Command::Release(release), _) => Some(release.permit),
        (Command::GiveBack(permit), _) => Some(*permit),
        (_, Ok(CommandOutcome::Granted(grant))) if grant.replayed => Some(grant.permit),
        _ => None,
    }
}

/// Whether the step treats an ended permit as live. A replay without a lease does not.
fn revives(step: &Step) -> bool {
    match step.result {
        Ok(CommandOutcome::Renewed(_) | CommandOutcome::Released(..)) => true,
        Ok(CommandOutcome::Granted(grant)) => grant.lease.is_some_and(|lease| !lease.is_zero()),
        _ => false,
    }
}

/// Applies a release or a renewal, or checks the lease that a replay promises.
fn update_live_permit<'a>(state: &mut PermitState<'a>, step: Step<'a>, verdict: &mut Verdict) {
    let now = step.now.cluster;
    match step.result {
        Ok(CommandOutcome::Released(..)) => state.ended_by = Some(step),
        Ok(CommandOutcome::Renewed(lease)) => {
            state.lease_end = state.lease_end.map(|end| end.max(now + *lease))
        }
        Ok(CommandOutcome::Granted(grant)) if grant.lease.unwrap_or_default() > state.lease_left(now) => {
            add_violation(verdict, "a replay promises more of the lease than is left".to_owned(), None, step);
        }
        _ => {}
    }
}

fn add_violation(verdict: &mut Verdict, message: String, before: Option<Step>, step: Step) {
    let evidence = before.map(|before| before.to_string()).into_iter().chain([step.to_string()]);
    verdict.add_violation("S6", message, evidence.collect());
}
