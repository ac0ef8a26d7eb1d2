//! Formats the budgets and consumers of a resource as tables.

use tollgate_client::v1::{BudgetFigures, BudgetUse, ConsumerFigures, GetResourceUsageResponse};
use tollgate_presentation::why::usable_reserve;

use super::super::{
    duration,
    table::{table, thousands},
};

/// Formats the budgets, the consumers and the number of waiting requests, each after a blank line. Empty
/// parts are omitted.
pub fn text(usage: &GetResourceUsageResponse) -> String {
    let mut text = String::new();
    if !usage.budgets.is_empty() {
        text += &format!("\n\n{}", budgets_text(usage));
    }
    if !usage.consumers.is_empty() {
        text += &format!("\n\n{}", consumers_text(&usage.consumers));
    }
    if usage.waiting > 0 {
        text += &format!("\n\nwaiting: {}", thousands(usage.waiting));
    }
    text
}

fn budgets_text(usage: &GetResourceUsageResponse) -> String {
    let mut rows = Vec::new();
    for budget in &usage.budgets {
        if budget.uses.is_empty() {
            rows.push([&budget.budget, &state(budget), "-", "", "-", "-", "-", "-"].map(str::to_owned));
        }
        for share in &budget.uses {
            rows.push(budget_row(budget, share, usable_reserve(usage, share)));
        }
    }
    table(["BUDGET", "SCHEDULE", "LIMIT", "SCOPE", "USED", "CEILING", "RESERVED", "RESERVE LEFT"], &rows)
}

fn budget_row(budget: &BudgetFigures, usage: &BudgetUse, reserve_left: u64) -> [String; 8] {
    [
        budget.budget.clone(),
        state(budget),
        usage.limit.clone(),
        usage.scope_value.clone(),
        thousands(usage.used),
        thousands(usage.ceiling),
        thousands(usage.reserve),
        thousands(reserve_left),
    ]
}

fn state(budget: &BudgetFigures) -> String {
    let state = if budget.open { "open" } else { "closed" };
    match budget.changes_in {
        Some(changes_in) => format!("{state} for {}", duration::wire(Some(changes_in))),
        None => state.to_owned(),
    }
}

fn consumers_text(consumers: &[ConsumerFigures]) -> String {
    let mut rows = Vec::new();
    for consumer in consumers {
        let uses: Vec<_> =
            consumer.uses.iter().map(|usage| format!("{} {}", usage.limit, thousands(usage.used))).collect();
        rows.push([
            if consumer.consumer.is_empty() { "(none)".to_owned() } else { consumer.consumer.clone() },
            if consumer.budget.is_empty() { "-".to_owned() } else { consumer.budget.clone() },
            thousands(consumer.waiting_high),
            thousands(consumer.waiting_medium),
            thousands(consumer.waiting_low),
            duration::wire(consumer.oldest_wait),
            uses.join(", "),
        ]);
    }
    table(["CONSUMER", "BUDGET", "QUEUED HIGH", "QUEUED MEDIUM", "QUEUED LOW", "OLDEST", "USAGE"], &rows)
}
