//! Checks L9: workers that are far from the cluster get work done once the faults have healed.

use std::collections::BTreeSet;

use tollgate_limiter::{LogVersion, Nanos};

use super::{Verdict, log_steps::steps};
use crate::{fleet::Account, history::History};

/// The time for the rounds of late permits that widen the tolerance. A new leader begins to count them again.
const RECOVERY_TIME: Nanos = Nanos::from_secs(8);

/// A simulated worker sometimes asks a follower first, which doubles its delay. That can spoil a few permits
/// in a row.
const UNUSED_IN_ROW_MAX: usize = 8;

/// Checks that one leader does not keep granting permits that lead to no call.
pub fn check(history: &History, verdict: &mut Verdict) {
    let Some((resource, Account::Private)) = &history.account else { return };
    let Some(healed_at) = history.final_state.as_ref().and_then(|final_state| final_state.healed_at) else {
        return;
    };
    if history.distance.is_zero() {
        return;
    }
    let used: BTreeSet<_> = history.vendor_calls.iter().map(|call| call.permit).collect();
    let mut unused_in_row = Vec::new();
    let mut last_term = 0;
    for step in steps(history).filter(|step| step.log_version >= LogVersion::TOLERANCE_WIDENS) {
        let Some(grant) = step.new_grant_for(resource) else { continue };
        let Some(at) = history.proposed_at(step.log_position.index).filter(|at| *at >= healed_at) else {
            continue;
        };
        verdict.count("L9 permits of distant workers", 1);
        let term = history.term_at(step.log_position.index);
        if used.contains(&grant.permit) || term != last_term {
            last_term = term;
            unused_in_row.clear();
            continue;
        }
        unused_in_row.push((at, grant.permit));
        if unused_in_row.len() > UNUSED_IN_ROW_MAX && at > unused_in_row[0].0 + RECOVERY_TIME {
            let message = format!("workers {} away can use none of their permits", history.distance);
            return verdict.add_violation("L9", message, vec![format!("{unused_in_row:?}")]);
        }
    }
}
