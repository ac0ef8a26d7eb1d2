//! The figures of a resource.

use serde_json::{Value, json};
use tollgate_definitions::json::{self as definition, wire_seconds};
use tollgate_proto::v1::{
    BudgetFigures, BudgetUse, ConsumerFigures, CounterFigures, GetResourceUsageResponse, HeldSlot,
    LimitFigures,
};

/// What is used and what is left of each limit, who holds which slot, and how the resource is shared.
pub fn usage(name: &str, usage: &GetResourceUsageResponse) -> Value {
    let resource = usage.resource.as_ref();
    let keys = resource.into_iter().flat_map(|resource| &resource.key_statuses);
    let conditions = resource.into_iter().flat_map(|resource| &resource.conditions);
    let tightened = resource.into_iter().flat_map(|resource| &resource.tightened);
    let refused = resource.into_iter().flat_map(|resource| &resource.refused_calls);
    let mut value = json!({
        "name": name,
        "pause": resource.and_then(|resource| resource.pause.as_ref()).map(definition::pause),
        "key_statuses": keys.map(definition::key_status).collect::<Vec<_>>(),
        "conditions": conditions.map(definition::condition).collect::<Vec<_>>(),
        "refused_calls": refused.map(definition::refused_calls).collect::<Vec<_>>(),
        "tightened": tightened.map(definition::tightened).collect::<Vec<_>>(),
        "limits": usage.limits.iter().map(limit_json).collect::<Vec<_>>(),
        "held": usage.held.iter().map(held_json).collect::<Vec<_>>(),
        "settleable_permits": usage.settleable_permits,
    });
    value["budgets"] = usage.budgets.iter().map(budget_json).collect();
    value["consumers"] = usage.consumers.iter().map(consumer_json).collect();
    value["waiting"] = usage.waiting.into();
    value
}

fn limit_json(limit: &LimitFigures) -> Value {
    json!({
        "limit": limit.limit,
        "scope_values": limit.scope_values,
        "counters": limit.counters.iter().map(counter_json).collect::<Vec<_>>(),
    })
}

fn counter_json(counter: &CounterFigures) -> Value {
    json!({
        "scope_value": counter.scope_value,
        "amount": counter.amount,
        "used": counter.used,
        "available": counter.available,
        "full_in_seconds": wire_seconds(counter.full_in),
        "used_by_others": counter.used_by_others,
        "held_for_seconds": wire_seconds(counter.held_for),
        "pace": counter.pace.as_ref().map(definition::pace),
    })
}

fn held_json(slot: &HeldSlot) -> Value {
    json!({
        "limit": slot.limit,
        "scope_value": slot.scope_value,
        "index": slot.index,
        "generation": slot.generation,
        "permit_id": slot.permit_id,
        "consumer": slot.consumer,
        "subject": slot.subject,
        "operation": slot.operation,
        "held_for_seconds": wire_seconds(slot.held_for),
        "lease_left_seconds": wire_seconds(slot.lease_left),
    })
}

fn budget_json(budget: &BudgetFigures) -> Value {
    let of = |of: &BudgetUse| {
        json!({
            "limit": of.limit,
            "scope_value": of.scope_value,
            "reserve": of.reserve,
            "reserve_left": of.reserve_left,
            "ceiling": of.ceiling,
            "used": of.used,
        })
    };
    json!({
        "budget": budget.budget,
        "open": budget.open,
        "changes_in_seconds": wire_seconds(budget.changes_in),
        "uses": budget.uses.iter().map(of).collect::<Vec<_>>(),
    })
}

fn consumer_json(consumer: &ConsumerFigures) -> Value {
    let uses = consumer.uses.iter().map(|of| json!({ "limit": of.limit, "used": of.used }));
    json!({
        "consumer": consumer.consumer,
        "budget": consumer.budget,
        "waiting_high": consumer.waiting_high,
        "waiting_medium": consumer.waiting_medium,
        "waiting_low": consumer.waiting_low,
        "oldest_wait_seconds": wire_seconds(consumer.oldest_wait),
        "uses": uses.collect::<Vec<_>>(),
    })
}
