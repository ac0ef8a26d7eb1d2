//! Summarises the state of a resource in a few words: the restrictions that operators and vendor responses
//! have put on it.
//!
//! *Tightened* means
//! that a limit was lowered because the vendor reported a smaller amount.

use std::time::Duration;

use tollgate_client::{
    CircuitState,
    v1::{KeyState, Pace, Resource},
};

use super::super::duration;

/// The severity of a resource's state. The most severe sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Paused,
    CircuitOpen,
    Disabled,
    CircuitHalfOpen,
    Draining,
    /// Some instances of a template are stopped or failing.
    SomeInstances,
    /// Only a group of calls that the vendor has refused is paused, such as those of one user.
    CallsPaused,
    Paced,
    CallsPaced,
    Tightened,
    Fine,
}

/// A key, or the whole resource, that a condition applies to.
struct Affected<'a> {
    /// The key's name, or `None` for the whole resource.
    key: Option<&'a str>,
    /// `None` if the condition has no known end.
    ends_in: Option<Duration>,
}

/// Returns the worst severity, and a text that lists all conditions that restrict permits, worst first, or
/// `ok`.
pub fn state(resource: &Resource) -> (Severity, String) {
    let conditions = [
        (Severity::Paused, condition_text(resource, "paused", pauses(resource))),
        (
            Severity::CircuitOpen,
            condition_text(resource, "circuit open", circuits(resource, CircuitState::Open)),
        ),
        (
            Severity::Disabled,
            condition_text(resource, "disabled", keys_that_are(resource, KeyState::Disabled)),
        ),
        (
            Severity::CircuitHalfOpen,
            condition_text(resource, "circuit half-open", circuits(resource, CircuitState::HalfOpen)),
        ),
        (
            Severity::Draining,
            condition_text(resource, "draining", keys_that_are(resource, KeyState::Draining)),
        ),
        (Severity::CallsPaused, calls_paused(resource)),
        (Severity::Paced, paced(resource)),
        (Severity::CallsPaced, calls_paced(resource)),
        (Severity::Tightened, is_tightened(resource).then(|| "tightened".to_owned())),
    ];
    let mut worst = Severity::Fine;
    let mut texts = Vec::new();
    for (severity, text) in conditions {
        if let Some(text) = text {
            worst = worst.min(severity);
            texts.push(text);
        }
    }
    (worst, if texts.is_empty() { "ok".to_owned() } else { texts.join(", ") })
}

/// Whether any limit's effective amount is below its defined amount. `tightened` also lists limits for which
/// the vendor reports a higher amount, but they restrict nothing.
fn is_tightened(resource: &Resource) -> bool {
    resource.tightened.iter().any(|limit| limit.amount < limit.defined)
}

/// Formats a condition, such as `paused 9m`. If it affects only keys, shows the longest remaining time and
/// the number of keys: `circuit open 4m (2 of 5 keys)`.
fn condition_text(resource: &Resource, condition: &str, affected: Vec<Affected<'_>>) -> Option<String> {
    if affected.is_empty() {
        return None;
    }
    let whole_resource = affected.iter().find(|part| part.key.is_none());
    let ends_in = match whole_resource {
        Some(whole) => whole.ends_in,
        None if affected.iter().any(|part| part.ends_in.is_none()) => None,
        None => affected.iter().filter_map(|part| part.ends_in).max(),
    };

    let mut text = condition.to_owned();
    if let Some(ends_in) = ends_in {
        text += &format!(" {}", duration::human(ends_in));
    }
    if whole_resource.is_none() {
        text += &format!(" ({} of {} keys)", affected.len(), resource.keys.len());
    }
    Some(text)
}

/// In the API, a condition with an empty key applies to the whole resource.
fn named_key(key: &str) -> Option<&str> {
    Some(key).filter(|key| !key.is_empty())
}

fn pauses(resource: &Resource) -> Vec<Affected<'_>> {
    let mut affected = Vec::new();
    if let Some(pause) = &resource.pause {
        affected.push(Affected { key: None, ends_in: pause.left.map(duration::from_wire) });
    }
    for status in &resource.key_statuses {
        if let Some(pause) = &status.pause {
            affected
                .push(Affected { key: named_key(&status.key), ends_in: pause.left.map(duration::from_wire) });
        }
    }
    affected
}

/// The keys whose circuits are in `state`. A half-open circuit has no end time, because it depends on the
/// probes.
fn circuits(resource: &Resource, state: CircuitState) -> Vec<Affected<'_>> {
    let mut affected = Vec::new();
    for condition in &resource.conditions {
        if let Some(circuit) = &condition.circuit
            && circuit.state() == state
        {
            let left = if state == CircuitState::Open { circuit.left } else { None };
            affected
                .push(Affected { key: named_key(&condition.key), ends_in: left.map(duration::from_wire) });
        }
    }
    affected
}

fn keys_that_are(resource: &Resource, state: KeyState) -> Vec<Affected<'_>> {
    let statuses = resource.key_statuses.iter().filter(|status| status.state() == state);
    statuses.map(|status| Affected { key: named_key(&status.key), ends_in: None }).collect()
}

/// Formats the pace as a percentage of the full rate. Uses the resource's own pace, or else that of the
/// slowest key.
fn paced(resource: &Resource) -> Option<String> {
    let mut paces = Vec::new();
    for condition in &resource.conditions {
        if let Some(pace) = &condition.pace {
            paces.push((named_key(&condition.key), percent(pace)));
        }
    }
    let whole_resource = paces.iter().find(|(key, _)| key.is_none());
    let slowest_key = paces.iter().min_by_key(|(_, percent)| *percent);
    let (_, percent) = whole_resource.or(slowest_key)?;
    let affected = paces.iter().map(|(key, _)| Affected { key: *key, ends_in: None }).collect();
    condition_text(resource, &format!("paced {percent} %"), affected)
}

/// Formats the longest remaining pause among the groups of calls that the vendor refused.
fn calls_paused(resource: &Resource) -> Option<String> {
    let times_left = resource.refused_calls.iter().filter_map(|refused| refused.pause.as_ref()?.left);
    Some(format!("some calls paused {}", duration::human(times_left.map(duration::from_wire).max()?)))
}

/// Formats the slowest pace among the groups of calls that the vendor refused.
fn calls_paced(resource: &Resource) -> Option<String> {
    let paces = resource.refused_calls.iter().filter_map(|refused| refused.pace.as_ref());
    Some(format!("some calls paced {} %", paces.map(percent).min()?))
}

fn percent(pace: &Pace) -> u128 {
    u128::from(pace.micros_per_second) * 100 / u128::from(pace.full_micros_per_second.max(1))
}

#[cfg(test)]
mod tests {
    use tollgate_client::v1::{Circuit, KeyStatus, Pause, RefusedCalls, TightenedLimit, VendorCondition};

    use super::*;

    fn wire_seconds(seconds: i64) -> Option<prost_types::Duration> {
        Some(prost_types::Duration { seconds, nanos: 0 })
    }

    fn pause(seconds: i64) -> Option<Pause> {
        Some(Pause { left: wire_seconds(seconds), ..Default::default() })
    }

    fn open(key: &str, seconds: i64) -> VendorCondition {
        let circuit =
            Circuit { state: CircuitState::Open.into(), left: wire_seconds(seconds), ..Default::default() };
        VendorCondition { key: key.to_owned(), circuit: Some(circuit), pace: None }
    }

    /// A pace whose full rate is 1,000, so that 120 is shown as 12 %.
    fn paced(key: &str, micros_per_second: u64) -> VendorCondition {
        let pace = Pace { micros_per_second, full_micros_per_second: 1_000, ..Default::default() };
        VendorCondition { key: key.to_owned(), circuit: None, pace: Some(pace) }
    }

    fn resource(conditions: Vec<VendorCondition>) -> Resource {
        let keys = ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
        Resource { keys, conditions, ..Default::default() }
    }

    fn assert_state(resource: &Resource, severity: Severity, text: &str) {
        assert_eq!(state(resource), (severity, text.to_owned()));
    }

    #[test]
    fn the_state_text_lists_the_most_severe_restriction_first() {
        assert_state(&resource(vec![]), Severity::Fine, "ok");
        let open = resource(vec![open("a", 60), paced("b", 500), open("c", 240), paced("d", 120)]);
        assert_state(&open, Severity::CircuitOpen, "circuit open 4m (2 of 5 keys), paced 12 % (2 of 5 keys)");
        let vendor_allows_more =
            TightenedLimit { defined: 190, amount: 190, told: 250, ..TightenedLimit::default() };
        let generous = Resource { tightened: vec![vendor_allows_more.clone()], ..Resource::default() };
        assert_state(&generous, Severity::Fine, "ok");
        let tightened = vec![TightenedLimit { amount: 95, ..vendor_allows_more }];
        let mut all = Resource { pause: pause(540), tightened, ..open };
        assert_state(
            &all,
            Severity::Paused,
            "paused 9m, circuit open 4m (2 of 5 keys), paced 12 % (2 of 5 keys), tightened",
        );
        all.conditions = vec![paced("", 999)];
        all.pause = Some(Pause::default());
        assert_state(&all, Severity::Paused, "paused, paced 99 %, tightened");
    }

    #[test]
    fn the_state_text_says_how_many_keys_each_restriction_affects() {
        let status = |key: &str, state: KeyState, pause| KeyStatus {
            key: key.to_owned(),
            state: state.into(),
            pause,
            own_pause: None,
        };
        let key_statuses = vec![
            status("a", KeyState::Disabled, None),
            status("b", KeyState::Active, pause(60)),
            status("c", KeyState::Draining, Some(Pause::default())),
        ];
        let probed =
            Circuit { state: CircuitState::HalfOpen.into(), left: wire_seconds(7), ..Default::default() };
        let probed = VendorCondition { key: "d".to_owned(), circuit: Some(probed), pace: None };
        let resource = Resource { key_statuses, ..resource(vec![probed]) };
        let text = "paused (2 of 5 keys), disabled (1 of 5 keys), circuit half-open (1 of 5 keys), \
                    draining (1 of 5 keys)";
        assert_state(&resource, Severity::Paused, text);
    }

    #[test]
    fn a_pause_of_some_calls_is_less_severe_than_a_pause_of_the_resource() {
        let waits = |seconds| RefusedCalls { pause: pause(seconds), ..Default::default() };
        let slow = |micros| RefusedCalls { pace: paced("", micros).pace, ..Default::default() };
        let mut resource = Resource { refused_calls: vec![slow(500), slow(120)], ..Default::default() };
        assert_state(&resource, Severity::CallsPaced, "some calls paced 12 %");
        resource.refused_calls = vec![waits(1_800), waits(60), slow(500)];
        assert_state(&resource, Severity::CallsPaused, "some calls paused 30m, some calls paced 50 %");
        resource.pause = pause(60);
        assert_state(&resource, Severity::Paused, "paused 1m, some calls paused 30m, some calls paced 50 %");
    }

    #[test]
    fn a_resource_with_a_closed_circuit_breaker_is_shown_as_ok() {
        let circuit = Circuit { state: CircuitState::Closed.into(), failures: 1, ..Default::default() };
        let closed = VendorCondition { key: String::new(), circuit: Some(circuit), pace: None };
        assert_state(&resource(vec![closed]), Severity::Fine, "ok");
    }
}
