//! Writes the sentences of `tollgate resource why` about pauses, unusable API keys, open circuit breakers,
//! and rates that were reduced because of the vendor's responses. Each sentence is an `Obstacle`: one reason
//! why requests wait.
//!
//! A *condition* holds the circuit breaker and the pace of one key or, if its key is empty, of the resource.

use tollgate_proto::v1::{
    Circuit, CircuitState, GetResourceUsageResponse, KeyState, Outcome, Pause, Resource, VendorCondition,
};

use super::{
    keys::unusable_keys_obstacle,
    obstacle::{Obstacle, State},
    paces::{pace_obstacle, refused_groups_obstacle},
    wording::{NOTHING_GRANTED, with_key},
};
use crate::text::{argument, code, duration, thousands};

pub fn obstacles(usage: &GetResourceUsageResponse) -> Vec<Obstacle> {
    let Some(resource) = &usage.resource else { return Vec::new() };
    let (of_resource, of_keys): (Vec<_>, Vec<_>) =
        conditions_in_use(resource).partition(|condition| condition.key.is_empty());

    let mut obstacles = Vec::new();
    if let Some(pause) = &resource.pause {
        obstacles.push(pause_obstacle(&argument(&resource.name), pause));
    }
    obstacles.extend(of_resource.iter().copied().filter_map(circuit_obstacle));

    // One sentence covers all keys with an open circuit. A key with a half-open circuit gets its own
    // sentence.
    obstacles.extend(unusable_keys_obstacle(resource));
    for condition in &of_keys {
        if condition.circuit.is_some_and(|circuit| circuit.state() == CircuitState::HalfOpen) {
            obstacles.extend(circuit_obstacle(condition));
        }
    }

    for condition in of_resource.iter().chain(&of_keys) {
        if let Some(pace) = &condition.pace {
            obstacles.push(pace_obstacle(usage, &argument(&resource.name), &condition.key, pace));
        }
    }
    obstacles.extend(refused_groups_obstacle(&resource.refused_calls));
    obstacles.extend(lowered_limit_obstacles(resource));
    obstacles
}

/// One obstacle for each limit for which the vendor has stated a lower amount than the definition has.
fn lowered_limit_obstacles(resource: &Resource) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    for limit in resource.tightened.iter().filter(|limit| limit.amount < limit.defined) {
        let amount = thousands(limit.amount);
        let defined = thousands(limit.defined);
        let sentence = format!(
            "The vendor allows less of `{}` than you defined: {amount} of {defined} are in force, until the vendor states more, \
             or you change the limit or run `tollgate resource resume {}`.",
            limit.limit,
            argument(&resource.name)
        );
        obstacles.push(Obstacle::limited(sentence).with_limit(&limit.limit));
    }
    obstacles
}

/// The conditions of the resource and its keys, except the keys that an operator has taken out of use.
pub(super) fn conditions_in_use(resource: &Resource) -> impl Iterator<Item = &VendorCondition> + Clone {
    resource.conditions.iter().filter(|condition| {
        let status = resource.key_statuses.iter().find(|status| status.key == condition.key);
        !status.is_some_and(|status| matches!(status.state(), KeyState::Disabled | KeyState::Draining))
    })
}

/// Whether any circuit in use is open or half-open.
pub(super) fn has_open_circuit(usage: &GetResourceUsageResponse) -> bool {
    let mut circuits =
        usage.resource.iter().flat_map(conditions_in_use).filter_map(|condition| condition.circuit);
    circuits.any(|circuit| circuit.state() != CircuitState::Closed)
}

fn pause_obstacle(name: &str, pause: &Pause) -> Obstacle {
    let until = match pause.left {
        Some(_) => format!("for another {}", duration::wire(pause.left)),
        None => "until somebody resumes it".to_owned(),
    };
    let reason = if pause.reason.is_empty() { String::new() } else { format!(" ({})", pause.reason) };
    let sentence = format!(
        "{NOTHING_GRANTED} {until}, because the resource is paused{reason}. `tollgate resource resume {name}` ends that."
    );
    Obstacle::new(State::Stopped, sentence)
}

/// The obstacle for a circuit that is open or half-open.
fn circuit_obstacle(condition: &VendorCondition) -> Option<Obstacle> {
    let circuit: &Circuit = condition.circuit.as_ref()?;
    let since = match circuit.open_for {
        Some(_) => format!(" {} ago", duration::wire(circuit.open_for)),
        None => String::new(),
    };
    match circuit.state() {
        CircuitState::Open => {
            let sentence = format!(
                "{NOTHING_GRANTED} for another {}: the circuit opened{since}, when {}. Then a few calls try it.",
                duration::wire(circuit.left),
                why_opened(circuit)
            );
            Some(Obstacle::new(State::Stopped, sentence))
        }
        CircuitState::HalfOpen if circuit.opened_by() == Outcome::ClientError => {
            Some(Obstacle::limited(format!(
                "The vendor rejected the key {}{since} (401, or no credit). One call at a time tries it again.",
                code(&condition.key)
            )))
        }
        CircuitState::HalfOpen => {
            let with_key = with_key(&condition.key);
            let sentence = format!(
                "The vendor is being tried after an outage{since}: only a few permits{with_key} are granted until enough calls \
                 succeed ({} under way, {} succeeded).",
                circuit.probes_out, circuit.probes_succeeded
            );
            let later = format!(
                "After the stop, a few calls{with_key} will try the vendor, which had an outage{since}."
            );
            Some(Obstacle::limited(sentence).or_during_stop(later))
        }
        CircuitState::Closed | CircuitState::Unspecified => None,
    }
}

/// The failures that opened a circuit, such as `5 calls in a row failed`.
fn why_opened(circuit: &Circuit) -> String {
    let failures = match (circuit.failures, circuit.failures_in_row) {
        (failures, in_row) if failures > u64::from(in_row) => {
            // Either figure may have opened the circuit.
            let run = if in_row > 1 { format!(", {in_row} of them in a row") } else { String::new() };
            format!("{} of {} calls failed{run}", thousands(failures), thousands(circuit.calls))
        }
        (_, 0 | 1) => "a call failed".to_owned(),
        (_, in_row) => format!("{in_row} calls in a row failed"),
    };
    // Name only a timeout as the cause, because a circuit breaker cannot tell a server error from a refused
    // connection.
    let last =
        if circuit.opened_by() == Outcome::Timeout { ", the last without an answer in time" } else { "" };
    format!("{failures}{last}")
}
