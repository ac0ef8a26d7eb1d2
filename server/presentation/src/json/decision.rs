//! The decision on a permit.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use tollgate_client::{BudgetCause, Denial, DenialReason, Pause};
use tollgate_definitions::json::{
    call_scope, circuit as circuit_json, pace as pace_json, seconds, wire_seconds,
};
use tollgate_proto::v1::{GrantedPermit, SharedResult};

/// A permit.
pub fn granted(permit: &GrantedPermit) -> Value {
    let slots = permit
        .slots
        .iter()
        .map(|slot| json!({ "limit": slot.limit, "index": slot.index, "generation": slot.generation }));
    let usage = permit.usage.iter().map(|usage| {
        json!({
            "limit": usage.limit, "amount": usage.amount, "available": usage.available,
            "shadow": usage.shadow, "would_deny": usage.would_deny,
        })
    });
    json!({
        "decision": "granted",
        "permit_id": permit.permit_id,
        "resource": permit.resource,
        "waited_seconds": wire_seconds(Some(permit.waited.unwrap_or_default())),
        "key": permit.key,
        "replayed": permit.replayed,
        "dispatch_within_seconds": wire_seconds(permit.use_within),
        "lease_seconds": wire_seconds(permit.lease),
        "slots": slots.collect::<Vec<_>>(),
        "usage": usage.collect::<Vec<_>>(),
    })
}

/// The result of a call that another made. One that is no text is in base64 alone.
pub fn shared_result(shared: &SharedResult) -> Value {
    json!({
        "decision": "result",
        "result": str::from_utf8(&shared.result).ok(),
        "result_base64": STANDARD.encode(&shared.result),
        "age_seconds": wire_seconds(shared.age),
        "waited_seconds": wire_seconds(shared.waited),
    })
}

/// A denial.
pub fn denied(denial: &Denial) -> Value {
    let exhausted = denial.exhausted.iter().map(|limit| {
        json!({
            "limit": limit.limit, "scope_value": limit.scope_value, "amount": limit.amount,
            "available": limit.available, "requested": limit.requested,
            "retry_after_seconds": limit.retry_after.map(seconds),
            "budget_cause": limit.budget_cause.map(budget_cause),
        })
    });
    let (reason, pause, budget) = match &denial.reason {
        DenialReason::LimitExhausted => ("limit_exhausted", None, None),
        DenialReason::Paused(pause) => ("paused", Some(pause), None),
        DenialReason::KeyUnavailable => ("key_unavailable", None, None),
        DenialReason::BudgetExhausted { budget, .. } => {
            ("budget_exhausted", None, Some(budget).filter(|budget| !budget.is_empty()))
        }
        DenialReason::OthersWait => ("others_wait", None, None),
        DenialReason::CallUnderWay => ("call_under_way", None, None),
        DenialReason::CircuitOpen { .. } => ("circuit_open", None, None),
        DenialReason::Paced { .. } => ("paced", None, None),
        _ => ("other", None, None),
    };
    let (key, circuit, pace) = match &denial.reason {
        DenialReason::CircuitOpen { key, circuit, .. } => {
            (Some(key), Some(circuit_json(&circuit.into())), None)
        }
        DenialReason::Paced { key, pace, .. } => (Some(key), None, Some(pace_json(&pace.into()))),
        _ => (None, None, None),
    };
    json!({
        "decision": "denied",
        "resource": denial.resource,
        "waited_seconds": seconds(denial.waited),
        "reason": reason,
        "limit": denial.limit,
        "pause": pause.map(pause_json),
        "key": key,
        "calls": denial.calls().map(call_scope),
        "circuit": circuit,
        "pace": pace,
        "budget": budget,
        "retry_after_seconds": denial.retry_after.map(seconds),
        "exhausted": exhausted.collect::<Vec<_>>(),
    })
}

fn pause_json(pause: &Pause) -> Value {
    json!({ "key": pause.key, "left_seconds": pause.left.map(seconds), "reason": pause.reason })
}

/// The word for how a budget stands in the way.
pub fn budget_cause(cause: BudgetCause) -> &'static str {
    match cause {
        BudgetCause::Ceiling => "ceiling",
        BudgetCause::Reserve => "reserve",
        BudgetCause::Schedule => "schedule",
        _ => "other",
    }
}
