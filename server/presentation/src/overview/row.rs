//! The row of one resource: how near it is to a limit, who waits, and whether the vendor fails.

use tollgate_proto::v1::{
    CircuitState, CounterFigures, FullestLimit, GetResourceUsageResponse, GrantState, LimitFigures,
    ResourceOverview,
};

use crate::{
    text::{duration::from_wire, thousands},
    why::{Explanation, SOON, State, explain, percent_used},
};

/// From this share in use on, a limit that does not come back soon is nearly used up.
pub const NEAR_PERCENT: u64 = 80;

/// The row of a resource. `recent_failures` is the number of its failed calls in the last five minutes.
pub fn row(name: &str, usage: &GetResourceUsageResponse, recent_failures: u64) -> ResourceOverview {
    let counters = usage.limits.iter().flat_map(|limit| limit.counters.iter().map(move |of| (limit, of)));
    let fullest = counters.max_by_key(|(_, counter)| (is_near(counter), percent_used(counter)));
    let conditions = usage.resource.iter().flat_map(|resource| &resource.conditions);
    let mut circuits = conditions.filter_map(|condition| condition.circuit);
    let failed_calls = recent_failures.max(circuits.clone().map(|circuit| circuit.failures).sum());
    let Explanation { state, mut sentences } = explain(usage);
    if failed_calls > 0 {
        // It is more important than that all limits have room.
        let place = if state == State::Granting { 0 } else { sentences.len() };
        sentences.insert(place, failures(failed_calls));
    }
    let state = match state {
        State::Stopped => GrantState::Stopped,
        State::Limited => GrantState::Limited,
        State::Granting => GrantState::Granting,
    };
    ResourceOverview {
        name: name.to_owned(),
        state: state.into(),
        sentences,
        failing: failed_calls > 0 || circuits.any(|circuit| circuit.state() != CircuitState::Closed),
        failed_calls,
        fullest: fullest.map(|(limit, counter)| fullest_limit(limit, counter)),
        waiting: usage.waiting,
        oldest_wait: usage
            .consumers
            .iter()
            .filter_map(|of| of.oldest_wait)
            .max_by_key(|wait| from_wire(*wait)),
        held: usage.held.len() as u64,
    }
}

/// The word for a state in JSON and on screens.
pub fn state_word(state: GrantState) -> &'static str {
    match state {
        GrantState::Stopped => State::Stopped.word(),
        GrantState::Limited => State::Limited.word(),
        GrantState::Granting => State::Granting.word(),
        GrantState::Unspecified => "unknown",
    }
}

fn failures(calls: u64) -> String {
    let noun = if calls == 1 { "call" } else { "calls" };
    format!("{} recent {noun} failed at the vendor or timed out.", thousands(calls))
}

fn is_near(counter: &CounterFigures) -> bool {
    percent_used(counter) >= NEAR_PERCENT && counter.full_in.is_some_and(|full_in| from_wire(full_in) > SOON)
}

fn fullest_limit(limit: &LimitFigures, counter: &CounterFigures) -> FullestLimit {
    FullestLimit {
        limit: limit.limit.clone(),
        scope_value: counter.scope_value.clone(),
        used: counter.used,
        amount: counter.amount,
        full_in: counter.full_in,
        near: is_near(counter),
    }
}
