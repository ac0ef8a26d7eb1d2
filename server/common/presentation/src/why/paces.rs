//! Explains why permits are granted slowly. After a vendor has refused calls or failed, the cluster sets a
//! pace. A pace applies to a resource, to one API key, or to a group of calls such as one operation.

use tollgate_proto::v1::{GetResourceUsageResponse, Pace, PaceCause, Pause, Refusals, RefusedCalls};

use super::{
    obstacle::Obstacle,
    wording::{list, with_key},
};
use crate::text::{duration, labels, thousands};

/// The obstacle for the pace of the resource `name`. `key` is empty if the pace applies to all keys.
pub(super) fn pace_obstacle(
    usage: &GetResourceUsageResponse,
    name: &str,
    key: &str,
    pace: &Pace,
) -> Obstacle {
    let with_key = with_key(key);
    let rates = rates_phrase(pace);
    let sentence = |granted: &str| {
        let slowly = format!("Permits{with_key} {granted} slowly");
        let reason = match pace.cause() {
            PaceCause::Refusals => {
                let refusals = refusals_phrase(pace.refusals);
                let others = other_callers_sentence(usage, key).unwrap_or_default();
                format!("{refusals}, so permits{with_key} {granted} slowly: {rates}.{others}")
            }
            PaceCause::AfterPause => format!("{slowly}, since the vendor had asked for a pause: {rates}."),
            PaceCause::AfterOutage => format!("{slowly}, since the vendor had failed: {rates}."),
            PaceCause::Unspecified => format!("{slowly}: {rates}."),
        };
        format!("{reason} If the vendor takes more already, `tollgate resource resume {name}` ends that.")
    };
    Obstacle::limited(sentence("are granted")).or_during_stop(sentence("after the stop will be granted"))
}

/// The observation behind a reduced rate or fewer slots, as the start of a sentence.
pub(super) fn refusals_phrase(refusals: Option<Refusals>) -> String {
    format!("The vendor refused {}", how_many_refused(refusals))
}

fn how_many_refused(refusals: Option<Refusals>) -> String {
    match refusals {
        Some(Refusals { refused, calls, ago }) => {
            format!("{refused} of {calls} calls {} ago", duration::wire(ago))
        }
        None => "calls".to_owned(),
    }
}

/// Names other callers of the account as a cause, if the vendor's own figures show them.
fn other_callers_sentence(usage: &GetResourceUsageResponse, key: &str) -> Option<String> {
    for figures in &usage.limits {
        for counter in &figures.counters {
            let applies_to_key =
                key.is_empty() || counter.scope_value.is_empty() || counter.scope_value == key;
            if applies_to_key && counter.used_by_others > 0 {
                return Some(format!(
                    " The vendor's figures show that other callers use {} of the {} of `{}`.",
                    thousands(counter.used_by_others),
                    thousands(counter.amount),
                    figures.limit
                ));
            }
        }
    }
    None
}

/// The rates of a pace. They are per minute if the pace allows less than one call in ten seconds.
fn rates_phrase(pace: &Pace) -> String {
    // A "micro" is a millionth of a call that costs 1.
    let (seconds, unit) = if pace.micros_per_second < 100_000 { (60.0, "minute") } else { (1.0, "second") };
    let rate = |micros: u64| format!("{:.1}", micros as f64 / 1e6 * seconds);
    let now = rate(pace.micros_per_second);
    let full = rate(pace.full_micros_per_second);
    if pace.cause() != PaceCause::Refusals {
        return format!("{now} a {unit}, rising to {full} within {}", duration::wire(pace.full_in));
    }
    if is_spacing(pace) {
        return format!(
            "at most {now} a {unit} and without bursts, for another {} (up to 3 minutes in all, if calls keep coming)",
            duration::wire(pace.full_in)
        );
    }
    let estimate = match pace.accepted_micros_per_second {
        0 => String::new(),
        accepted => format!("; its limit is estimated at {} a {unit}", rate(accepted)),
    };
    format!("at most {now} a {unit} and evenly spaced, rising while calls succeed{estimate}")
}

/// Whether the pace only spaces the calls at about the full rate.
pub(super) fn is_spacing(pace: &Pace) -> bool {
    pace.micros_per_second < pace.full_micros_per_second
        && pace.accepted_micros_per_second == pace.full_micros_per_second
}

/// Groups of calls that wait or are slowed, each with the observation that has caused it. The longest waits
/// come first.
pub(super) fn refused_groups_obstacle(refused: &[RefusedCalls]) -> Option<Obstacle> {
    let groups: Vec<_> = refused.iter().filter_map(refused_group).collect();
    if groups.is_empty() {
        return None;
    }
    let sentence = format!("Some calls wait: {}.", list(&groups));
    Some(Obstacle::limited(format!("{sentence} Others go on.")).or_during_stop(sentence))
}

fn refused_group(refused: &RefusedCalls) -> Option<String> {
    let calls = format!("those with {}", labels(refused.calls.as_ref()?));
    if let Some(Pause { left, reason }) = &refused.pause {
        let reason = if reason.is_empty() { "the vendor asked for that" } else { reason };
        return Some(format!("{calls} for another {} ({reason})", duration::wire(*left)));
    }
    let pace = refused.pace.as_ref()?;
    let cause = match pace.cause() {
        PaceCause::Refusals => format!("the vendor refused {}", how_many_refused(pace.refusals)),
        _ => "the vendor had asked for a pause".to_owned(),
    };
    Some(format!("{calls} ({cause}: {})", rates_phrase(pace)))
}
