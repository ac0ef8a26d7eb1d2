//! Converts the current usage of budgets and consumers into wire types.

use tollgate_definitions::message::duration;
use tollgate_limiter::{BudgetFigures, BudgetUse, ConsumerFigures, ConsumerUse};
use tollgate_proto::v1;

/// Converts a budget's current usage to its wire type.
pub fn budget_figures(figures: BudgetFigures) -> v1::BudgetFigures {
    v1::BudgetFigures {
        budget: figures.budget.to_string(),
        open: figures.open,
        changes_in: figures.changes_in.map(duration),
        uses: figures.uses.into_iter().map(budget_use).collect(),
    }
}

fn budget_use(usage: BudgetUse) -> v1::BudgetUse {
    v1::BudgetUse {
        limit: usage.limit.to_string(),
        scope_value: usage.scope_value.to_string(),
        reserve: usage.reserve,
        reserve_left: usage.reserve_left,
        ceiling: usage.ceiling,
        used: usage.used,
    }
}

/// Converts a consumer's current usage and waiting requests to the wire type.
pub fn consumer_figures(figures: ConsumerFigures) -> v1::ConsumerFigures {
    let [waiting_low, waiting_medium, waiting_high] = figures.waiting;

    v1::ConsumerFigures {
        consumer: figures.consumer.to_string(),
        budget: figures.budget.map(|budget| budget.to_string()).unwrap_or_default(),
        waiting_high,
        waiting_medium,
        waiting_low,
        oldest_wait: figures.oldest_wait.map(duration),
        uses: figures.uses.into_iter().map(consumer_use).collect(),
    }
}

fn consumer_use(usage: ConsumerUse) -> v1::ConsumerUse {
    v1::ConsumerUse { limit: usage.limit.to_string(), used: usage.used }
}
