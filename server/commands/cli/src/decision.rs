//! Formats a granted or denied permit as text.
//!
//! A shadow limit counts
//! calls, but denies none.

use std::fmt::Write;

use tollgate_client::v1::{
    BudgetCause, CircuitState, DenialReason, DeniedPermit, ExhaustedLimit, GrantedPermit,
};
use tollgate_presentation::{json::budget_cause, text::labels};

use super::{
    duration,
    resource::condition,
    table::{table, thousands},
};

/// Formats a granted permit as text.
pub fn granted_text(permit: &GrantedPermit) -> String {
    let again = if permit.replayed { " (again)" } else { "" };
    let mut text = format!("granted {} for {}{again}", permit.permit_id, permit.resource);
    // Writing to a String cannot fail.
    if is_nonzero(permit.waited) {
        let _ = write!(text, "\n  waited          {}", duration::wire(permit.waited));
    }
    if !permit.key.is_empty() {
        let _ = write!(text, "\n  key             {}", permit.key);
    }
    if permit.use_within.is_some() {
        let _ = write!(text, "\n  dispatch within {}", duration::wire(permit.use_within));
    }
    if permit.lease.is_some() {
        let _ = write!(text, "\n  lease           {}", duration::wire(permit.lease));
    }
    for slot in &permit.slots {
        let _ = write!(
            text,
            "\n  slot            {} of {}, generation {}",
            slot.index, slot.limit, slot.generation
        );
    }
    for usage in &permit.usage {
        let left = thousands(usage.available);
        let amount = thousands(usage.amount);
        let _ = write!(text, "\n  left            {left} of {amount} {}", usage.limit);
        if usage.shadow {
            text += if usage.would_deny { " (shadow: would deny)" } else { " (shadow)" };
        }
    }
    text
}

/// Formats a denial as text.
pub fn denied_text(denial: &DeniedPermit) -> String {
    let mut text = format!("{}: {}", denial.resource, reason_text(denial));
    match denial.retry_after {
        Some(_) => text += &format!(": ask again in {}", duration::wire(denial.retry_after)),
        None if denial.reason() == DenialReason::OthersWait => text += ": ask again later",
        None => text += " until an operator orders otherwise",
    }
    if denial.waiting_ahead > 0 {
        text += &format!(", behind {} waiting", thousands(denial.waiting_ahead));
    }
    if is_nonzero(denial.waited) {
        text += &format!(" (it waited {})", duration::wire(denial.waited));
    }
    match (denial.reason(), &denial.circuit, &denial.pace) {
        (DenialReason::CircuitOpen, Some(circuit), _) => {
            text += &format!("\n  {}", condition::circuit_text(circuit))
        }
        (DenialReason::Paced, _, Some(pace)) => text += &format!("\n  {}", condition::pace_text(pace)),
        _ => {}
    }
    if !denial.exhausted.is_empty() {
        text += &format!("\n{}", exhausted_table(&denial.exhausted));
    }
    if denial.exhausted.iter().any(appears_to_have_room) {
        // The table shows Tollgate's own counts. The vendor may have reported that nothing is left.
        text +=
            &format!("\n`tollgate resource why {}` says why what is left is not granted", denial.resource);
    }
    text
}

fn is_nonzero(time: Option<prost_types::Duration>) -> bool {
    time.is_some_and(|time| time != prost_types::Duration::default())
}

/// Whether the limit appears to have room for the request, so that its row in the table does not explain the
/// denial.
fn appears_to_have_room(limit: &ExhaustedLimit) -> bool {
    limit.budget_cause() == BudgetCause::Unspecified && limit.available >= limit.requested as i64
}

/// The table has a BUDGET column only if a budget blocks the request.
fn exhausted_table(exhausted: &[ExhaustedLimit]) -> String {
    let headings = ["LIMIT", "SCOPE", "REQUESTED", "AVAILABLE", "AMOUNT", "RETRY AFTER"];
    if exhausted.iter().all(|limit| limit.budget_cause() == BudgetCause::Unspecified) {
        return table(headings, &exhausted.iter().map(limit_cells).collect::<Vec<_>>());
    }
    let mut rows = Vec::new();
    for limit in exhausted {
        let [name, scope, requested, available, amount, retry_after] = limit_cells(limit);
        let budget = budget_cause(limit.budget_cause()).unwrap_or("-").to_owned();
        rows.push([name, scope, requested, available, amount, retry_after, budget]);
    }
    table(["LIMIT", "SCOPE", "REQUESTED", "AVAILABLE", "AMOUNT", "RETRY AFTER", "BUDGET"], &rows)
}

fn limit_cells(limit: &ExhaustedLimit) -> [String; 6] {
    [
        limit.limit.clone(),
        limit.scope_value.clone(),
        thousands(limit.requested),
        thousands(limit.available),
        thousands(limit.amount),
        duration::wire(limit.retry_after),
    ]
}

fn reason_text(denial: &DeniedPermit) -> String {
    // `paused_key` also names the key of an open circuit or a pace. It is empty if no single key is affected.
    let DeniedPermit { limit, budget, paused_key: key, .. } = denial;
    let of_key = if key.is_empty() { String::new() } else { format!(" of key {key}") };
    match denial.reason() {
        DenialReason::LimitExhausted => format!("denied by {limit}"),
        DenialReason::Paused => format!("denied: {}", pause_text(denial)),
        DenialReason::KeyUnavailable => "denied: no key is active".to_owned(),
        DenialReason::BudgetExhausted => {
            let denying_limit = denial.exhausted.iter().find(|exhausted| exhausted.limit == *limit);
            match denying_limit.map(ExhaustedLimit::budget_cause) {
                Some(BudgetCause::Schedule) => format!("denied: budget {budget} is closed at this hour"),
                Some(BudgetCause::Ceiling) => format!("denied: budget {budget} has had its share of {limit}"),
                _ => format!("denied: what is left of {limit} is kept for other budgets"),
            }
        }
        DenialReason::OthersWait if limit.is_empty() => "denied: other requests go first".to_owned(),
        DenialReason::OthersWait => format!("denied: others wait for {limit} first"),
        DenialReason::CallUnderWay => "denied: the same call is already under way".to_owned(),
        DenialReason::CircuitOpen => match denial.circuit.as_ref().map(|circuit| circuit.state()) {
            Some(CircuitState::HalfOpen) => format!("denied: the circuit{of_key} is half-open"),
            _ => format!("denied: the circuit{of_key} is open"),
        },
        DenialReason::Paced => match &denial.calls {
            Some(calls) => format!("denied: calls with {} are paced", labels(calls)),
            None if limit.is_empty() => format!("denied: calls{of_key} are paced"),
            None => format!("denied: calls of {limit} are paced"),
        },
        DenialReason::Unspecified => "denied".to_owned(),
    }
}

fn pause_text(denial: &DeniedPermit) -> String {
    let paused = match (denial.paused_key.as_str(), &denial.calls) {
        // The reason of the pause names the calls.
        ("", Some(_)) => "some calls are paused".to_owned(),
        (key, Some(_)) => format!("some calls of key {key:?} are paused"),
        ("", None) => "the resource is paused".to_owned(),
        (key, None) => format!("key {key:?} is paused"),
    };
    match denial.pause.as_ref().filter(|pause| !pause.reason.is_empty()) {
        Some(pause) => format!("{paused} ({})", pause.reason),
        None => paused,
    }
}

#[cfg(test)]
mod tests {
    use tollgate_client::v1;

    use super::*;

    #[test]
    fn a_denial_shows_how_many_requests_wait_ahead() {
        let denied = DeniedPermit { waiting_ahead: 1_200, ..Default::default() };
        assert!(denied_text(&denied).contains("behind 1,200 waiting"));
        assert_eq!(tollgate_presentation::json::denied(&denied)["waiting_ahead"], 1_200);
    }

    #[test]
    fn a_denial_because_of_a_reduced_rate_names_the_affected_calls() {
        let calls = Some(Box::new(v1::CallScope { subject: "jane".to_owned(), ..Default::default() }));
        let denied = DeniedPermit { reason: DenialReason::Paced.into(), calls, ..Default::default() };
        assert_eq!(reason_text(&denied), "denied: calls with subject `jane` are paced");
    }
}
