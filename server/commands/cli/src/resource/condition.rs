//! Formats the restrictions that a vendor's responses have caused: circuit breakers, paces (temporarily
//! reduced rates), pauses for groups of refused calls, and limits that were tightened because the vendor
//! reported a lower amount.

use tollgate_client::v1::{
    Circuit, CircuitState, Outcome, Pace, PaceCause, RefusedCalls, Resource, TightenedLimit,
};
use tollgate_presentation::text::labels;

use super::{
    super::{duration, table::thousands},
    availability::pause_text,
};

/// One line for each circuit, each pace, each group of refused calls, and each limit that the vendor reports
/// to differ from its definition.
pub fn lines(resource: &Resource) -> impl Iterator<Item = String> {
    let mut lines = Vec::new();
    for condition in &resource.conditions {
        let prefix =
            if condition.key.is_empty() { String::new() } else { format!("key {}: ", condition.key) };
        if let Some(circuit) = &condition.circuit {
            lines.push(format!("{prefix}{}", circuit_text(circuit)));
        }
        if let Some(pace) = &condition.pace {
            lines.push(format!("{prefix}{}", pace_text(pace)));
        }
    }
    lines.extend(resource.refused_calls.iter().filter_map(refused_text));
    lines.extend(resource.tightened.iter().map(tightened_text));
    lines.into_iter()
}

fn refused_text(refused: &RefusedCalls) -> Option<String> {
    let restriction = match &refused.pause {
        Some(pause) => pause_text(pause),
        None => pace_text(refused.pace.as_ref()?),
    };
    Some(format!("calls with {}: {restriction}", labels(refused.calls.as_ref()?)))
}

pub fn circuit_text(circuit: &Circuit) -> String {
    let opened = opened_text(circuit);
    match circuit.state() {
        CircuitState::Open => {
            let left = circuit.left.unwrap_or_default();
            let retry_in = duration::wire(Some(left));
            let nth = ordinal(circuit.times_opened);
            format!("circuit open: {opened}tried again in {retry_in}, {nth} time")
        }
        CircuitState::HalfOpen => format!(
            "circuit half-open: {opened}{} probes out, {} succeeded",
            circuit.probes_out, circuit.probes_succeeded
        ),
        CircuitState::Closed | CircuitState::Unspecified => {
            format!("circuit closed, {} of the last {} calls failed", circuit.failures, circuit.calls)
        }
    }
}

/// Describes a limit's effective amount, the amount that the vendor reports, and any command that would raise
/// the limit.
fn tightened_text(limit: &TightenedLimit) -> String {
    let TightenedLimit { limit, defined, amount: effective, told: reported, told_ago: reported_ago } = limit;
    let in_force = if effective < defined {
        format!("{} of {} in force", thousands(*effective), thousands(*defined))
    } else {
        thousands(*defined)
    };
    let is_reported_amount_unknown = *reported == 0;
    if is_reported_amount_unknown {
        return format!("{limit}: {in_force}, because of what the vendor said");
    }
    let advice = if effective < defined && reported > effective {
        ": loosen it with tollgate resource resume"
    } else if reported > defined {
        ": raise it with tollgate resource apply"
    } else {
        ""
    };
    format!(
        "{limit}: {in_force}; the vendor says {} ({} ago){advice}",
        thousands(*reported),
        duration::wire(*reported_ago)
    )
}

/// Describes when the circuit opened and which failures opened it. Empty if the server does not know when it
/// opened. Includes the number of calls if some calls succeeded between the failures.
fn opened_text(circuit: &Circuit) -> String {
    let Some(open_for) = circuit.open_for else { return String::new() };
    let Circuit { failures, calls, failures_in_row: in_row, .. } = circuit;
    let mut cause = if *failures > u64::from(*in_row) {
        format!("{failures} of {calls} calls failed, {in_row} in a row")
    } else if *in_row == 1 {
        "a failure".to_owned()
    } else {
        format!("{in_row} failures in a row")
    };
    if circuit.opened_by() != Outcome::Unspecified {
        cause += &format!(" (last: {})", outcome_name(circuit.opened_by()).replace('_', " "));
    }
    format!("opened {} ago after {cause}, ", duration::wire(Some(open_for)))
}

pub fn pace_text(pace: &Pace) -> String {
    let current = per_second(pace.micros_per_second);
    let full = per_second(pace.full_micros_per_second);
    let because = match pace.cause() {
        PaceCause::AfterPause => ", after a pause that the vendor wanted",
        PaceCause::AfterOutage => ", after an outage",
        PaceCause::Refusals => ", after refusals",
        PaceCause::Unspecified => "",
    };
    let accepted = match pace.accepted_micros_per_second {
        0 => String::new(),
        accepted => format!(" (the vendor accepts an estimated {:.1})", per_second(accepted)),
    };
    format!(
        "paced at {current:.1} of {full:.1} a second for {}{because}{accepted}",
        duration::wire(Some(pace.full_in.unwrap_or_default()))
    )
}

fn outcome_name(outcome: Outcome) -> String {
    outcome.as_str_name().trim_start_matches("OUTCOME_").to_lowercase()
}

/// Converts a rate from millionths per second, as the API states it, to units per second.
fn per_second(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// Formats an ordinal number, such as `1st`, `22nd` or `13th`.
fn ordinal(number: u32) -> String {
    let suffix = match (number % 100, number % 10) {
        (11..=13, _) => "th",
        (_, 1) => "st",
        (_, 2) => "nd",
        (_, 3) => "rd",
        _ => "th",
    };
    format!("{number}{suffix}")
}

#[cfg(test)]
mod tests {
    use tollgate_client::v1;

    use super::*;

    fn seconds(seconds: i64) -> Option<prost_types::Duration> {
        Some(prost_types::Duration { seconds, nanos: 0 })
    }

    fn open() -> Circuit {
        Circuit {
            state: CircuitState::Open.into(),
            left: seconds(240),
            times_opened: 3,
            failures_in_row: 5,
            calls: 5,
            failures: 5,
            open_for: seconds(720),
            opened_by: Outcome::Timeout.into(),
            ..Default::default()
        }
    }

    #[test]
    fn the_description_of_an_open_circuit_says_when_and_why_it_opened() {
        for (circuit, text) in [
            (
                open(),
                "circuit open: opened 12m ago after 5 failures in a row (last: timeout), tried again in 4m, 3rd time",
            ),
            (
                Circuit { calls: 20, failures: 12, opened_by: Outcome::ServerError.into(), ..open() },
                "circuit open: opened 12m ago after 12 of 20 calls failed, 5 in a row (last: server error), tried \
                 again in 4m, 3rd time",
            ),
            // Some failures have left the window, and the server does not report when or why the circuit
            // opened.
            (
                Circuit {
                    calls: 2,
                    failures: 2,
                    times_opened: 11,
                    open_for: None,
                    opened_by: Outcome::Unspecified.into(),
                    ..open()
                },
                "circuit open: tried again in 4m, 11th time",
            ),
            (
                Circuit {
                    state: CircuitState::HalfOpen.into(),
                    probes_out: 1,
                    failures_in_row: 1,
                    failures: 1,
                    ..open()
                },
                "circuit half-open: opened 12m ago after a failure (last: timeout), 1 probes out, 0 succeeded",
            ),
        ] {
            assert_eq!(circuit_text(&circuit), text);
        }
    }

    #[test]
    fn a_reduced_rate_after_refusals_is_shown_with_the_affected_calls() {
        let calls = Some(v1::CallScope { subject: "jane".into(), ..Default::default() });
        let pace = Pace {
            micros_per_second: 500_000,
            full_micros_per_second: 5_000_000,
            full_in: seconds(9),
            ..Default::default()
        };
        let refused_calls = vec![RefusedCalls { calls, pause: None, pace: Some(pace) }];
        let lines: Vec<_> = lines(&Resource { refused_calls, ..Resource::default() }).collect();
        assert_eq!(lines, ["calls with subject `jane`: paced at 0.5 of 5.0 a second for 9s"]);
    }

    #[test]
    fn ordinals_have_english_suffixes() {
        let ordinals = [1, 2, 3, 4, 11, 12, 13, 21, 102, 113].map(ordinal);
        let expected = ["1st", "2nd", "3rd", "4th", "11th", "12th", "13th", "21st", "102nd", "113th"];
        assert_eq!(ordinals, expected);
    }

    #[test]
    fn a_limit_lowered_by_the_vendor_is_shown_with_the_enforced_and_reported_amounts() {
        let ago = prost_types::Duration { seconds: 180, nanos: 0 };
        let limit = |amount, told| TightenedLimit {
            limit: "ten-seconds".into(),
            defined: 1_900,
            amount,
            told,
            told_ago: if told > 0 { Some(ago) } else { None },
        };
        for (amount, told, text) in [
            (950, 10, "950 of 1,900 in force; the vendor says 10 (3m ago)"),
            (950, 950, "950 of 1,900 in force; the vendor says 950 (3m ago)"),
            (
                950,
                1_900,
                "950 of 1,900 in force; the vendor says 1,900 (3m ago): loosen it with tollgate resource resume",
            ),
            (1_900, 2_500, "1,900; the vendor says 2,500 (3m ago): raise it with tollgate resource apply"),
            // The vendor's amount is not trusted, so the defined amount stays in force.
            (1_900, 10, "1,900; the vendor says 10 (3m ago)"),
            (950, 0, "950 of 1,900 in force, because of what the vendor said"),
        ] {
            let resource = Resource { tightened: vec![limit(amount, told)], ..Resource::default() };
            assert_eq!(lines(&resource).collect::<Vec<_>>(), [format!("ten-seconds: {text}")]);
        }
    }
}
