//! How the decision on a permit is shown.

use std::{fmt::Write, time::Duration};

use serde_json::Value;
use tollgate_client::{BudgetCause, Denial, DenialReason, Exhausted, Permit, v1::GrantedPermit};
use tollgate_presentation::{
    json::{self, budget_cause},
    text::labels,
};

use super::{
    duration,
    resource::condition,
    table::{table, thousands},
};

/// A permit for people.
pub fn granted_text(permit: &Permit) -> String {
    let again = if permit.replayed() { " (again)" } else { "" };
    let mut text = format!("granted {} for {}{again}", permit.id(), permit.resource());
    // Writing to a String cannot fail.
    if !permit.waited().is_zero() {
        let _ = write!(text, "\n  waited          {}", duration::human(permit.waited()));
    }
    if !permit.key().is_empty() {
        let _ = write!(text, "\n  key             {}", permit.key());
    }
    if let Some(within) = permit.dispatch_within() {
        let _ = write!(text, "\n  dispatch within {}", duration::human(within));
    }
    if let Some(lease) = permit.held_for_another() {
        let _ = write!(text, "\n  lease           {}", duration::human(lease));
    }
    for slot in permit.slots() {
        let _ = write!(
            text,
            "\n  slot            {} of {}, generation {}",
            slot.index, slot.limit, slot.generation
        );
    }
    for usage in permit.usage() {
        let (left, amount) = (thousands(usage.available), thousands(usage.amount));
        let _ = write!(text, "\n  left            {left} of {amount} {}", usage.limit);
        if usage.shadow {
            text += if usage.would_deny { " (shadow: would deny)" } else { " (shadow)" };
        }
    }
    text
}

/// A permit for programs, with what is left of its times.
pub fn granted_json(permit: &Permit) -> Value {
    let wire = |span: Duration| prost_types::Duration::try_from(span).ok();
    json::granted(&GrantedPermit {
        permit_id: permit.id().to_owned(),
        key: permit.key().to_owned(),
        use_within: permit.dispatch_within().and_then(wire),
        lease: permit.held_for_another().and_then(wire),
        slots: permit.slots().to_vec(),
        usage: permit.usage().to_vec(),
        replayed: permit.replayed(),
        resource: permit.resource().to_owned(),
        waited: wire(permit.waited()),
    })
}

/// A denial for people.
pub fn denied_text(denial: &Denial) -> String {
    let mut text = format!("{}: {}", denial.resource, reason_text(denial));
    match denial.retry_after {
        Some(retry_after) => text += &format!(": ask again in {}", duration::human(retry_after)),
        None if denial.reason == DenialReason::OthersWait => text += ": ask again later",
        None => text += " until an operator orders otherwise",
    }
    if !denial.waited.is_zero() {
        text += &format!(" (it waited {})", duration::human(denial.waited));
    }
    match &denial.reason {
        DenialReason::CircuitOpen { circuit, .. } => {
            text += &format!("\n  {}", condition::circuit_text(circuit));
        }
        DenialReason::Paced { pace, .. } => text += &format!("\n  {}", condition::pace_text(pace)),
        _ => {}
    }
    if !denial.exhausted.is_empty() {
        text += &format!("\n{}", exhausted_table(&denial.exhausted));
    }
    if denial.exhausted.iter().any(has_enough) {
        // The figures are ours. The vendor may have said that there is no more.
        text +=
            &format!("\n`tollgate resource why {}` says why what is left is not granted", denial.resource);
    }
    text
}

/// Whether the figures alone do not explain the denial.
fn has_enough(limit: &Exhausted) -> bool {
    limit.budget_cause.is_none() && limit.available >= limit.requested as i64
}

/// Budgets have a column only where one stands in the way.
fn exhausted_table(exhausted: &[Exhausted]) -> String {
    let columns = |limit: &Exhausted| {
        [
            limit.limit.clone(),
            limit.scope_value.clone(),
            thousands(limit.requested),
            thousands(limit.available),
            thousands(limit.amount),
            limit.retry_after.map_or_else(|| "-".to_owned(), duration::human),
        ]
    };
    let headings = ["LIMIT", "SCOPE", "REQUESTED", "AVAILABLE", "AMOUNT", "RETRY AFTER"];
    if exhausted.iter().all(|limit| limit.budget_cause.is_none()) {
        return table(headings, &exhausted.iter().map(columns).collect::<Vec<_>>());
    }
    let [a, b, c, d, e, f] = headings;
    let with_budget = exhausted.iter().map(|limit| {
        let [a, b, c, d, e, f] = columns(limit);
        [a, b, c, d, e, f, limit.budget_cause.map_or("-", budget_cause).to_owned()]
    });
    table([a, b, c, d, e, f, "BUDGET"], &with_budget.collect::<Vec<_>>())
}

fn reason_text(denial: &Denial) -> String {
    match &denial.reason {
        DenialReason::LimitExhausted => format!("denied by {}", denial.limit),
        DenialReason::Paused(pause) => format!("denied: {pause}"),
        DenialReason::KeyUnavailable => "denied: no key is active".to_owned(),
        DenialReason::BudgetExhausted { budget, .. } => budget_text(denial, budget),
        DenialReason::OthersWait => format!("denied: others wait for {} first", denial.limit),
        DenialReason::CallUnderWay => "denied: another makes the call".to_owned(),
        DenialReason::CircuitOpen { key, circuit, .. } => {
            format!("denied: the circuit{} is {circuit}", of_key(key))
        }
        DenialReason::Paced { calls: Some(calls), .. } => {
            format!("denied: calls with {} are paced", labels(calls))
        }
        DenialReason::Paced { .. } if !denial.limit.is_empty() => {
            format!("denied: calls of {} are paced", denial.limit)
        }
        DenialReason::Paced { key, .. } => format!("denied: calls{} are paced", of_key(key)),
        _ => "denied".to_owned(),
    }
}

fn of_key(key: &str) -> String {
    if key.is_empty() { String::new() } else { format!(" of key {key}") }
}

fn budget_text(denial: &Denial, budget: &str) -> String {
    let limit = &denial.limit;
    match denial.budget_cause() {
        Some(BudgetCause::Schedule) => format!("denied: budget {budget} is closed at this hour"),
        Some(BudgetCause::Ceiling) => format!("denied: budget {budget} has had its share of {limit}"),
        _ => format!("denied: what is left of {limit} is kept for other budgets"),
    }
}

#[cfg(test)]
mod tests {
    use tollgate_client::v1;

    use super::*;

    #[test]
    fn a_pace_of_some_calls_names_them() {
        let calls = Some(Box::new(v1::CallScope { subject: "jane".to_owned(), ..Default::default() }));
        let denied = v1::DeniedPermit { reason: v1::DenialReason::Paced.into(), calls, ..Default::default() };
        assert_eq!(reason_text(&denied.into()), "denied: calls with subject `jane` are paced");
    }
}
