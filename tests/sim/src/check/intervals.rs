//! Checks S1 in real time, without the log: no interval contains more grants than the limit allows for its
//! length.
//!
//! A grant counts in an interval only if both its invocation and its reply lie inside. Clock drift is allowed
//! for. The checker skips resources whose definition changed, and limits that depend on the wall clock.
//!
//! It also counts denials, to show that the run actually reached the limits.
//!
//! `docs/reference/guarantees.md` defines S1.

use std::collections::BTreeMap;

use tollgate_limiter::{
    Acquire, Command, CommandOutcome, Denial, DenialReason, Label, Limit, LimitKind, LimitName, Nanos,
    Resource, ResourceName,
};

use super::{
    Verdict,
    debits::Settlements,
    definitions::unchanged_definitions,
    drift::max_drift_ns,
    replies::{GrantReply, grant_reply},
};
use crate::history::{History, Operation};

/// An interval may contain `burst`, plus `per_period` for each `period`. If `max_interval` is set, longer
/// intervals are not limited.
struct Guarantee {
    max_interval: Option<Nanos>,
    burst: u64,
    per_period: u64,
    period: Nanos,
}

/// A grant that debited `weight` from one counter.
struct Debit<'a> {
    weight: u64,
    operation: &'a Operation<'a>,
    replied_at: Nanos,
}

/// An interval in which more was granted than the limit allows.
struct OverfullInterval<'g, 'a> {
    granted: u128,
    allowed: u128,
    grants_inside: Vec<&'g Debit<'a>>,
}

type Definitions<'a> = BTreeMap<&'a ResourceName, &'a Resource>;

/// The limit and the grants of each counter, by resource, limit name and scope value.
type Counters<'a> = BTreeMap<(&'a ResourceName, &'a LimitName, Label), (&'a Limit, Vec<Debit<'a>>)>;

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    let operations = history.operations();
    let definitions = unchanged_definitions(&operations);
    let settlements = settlements(&operations);
    count_denials(&operations, &definitions, verdict);
    for ((resource, name, scope_value), (limit, mut grants)) in
        debits_by_counter(&operations, &definitions, &settlements)
    {
        let max_weight = grants.iter().map(|grant| grant.weight).max().unwrap_or_default();
        let Some(guarantee) = guarantee(&limit.kind, max_weight, history.drift_ppm) else { continue };
        verdict.count("S1 grants in real time", grants.len() as u64);
        grants.sort_by_key(|grant| grant.replied_at);
        if let Some(OverfullInterval { granted, allowed, grants_inside }) =
            find_overfull_interval(&guarantee, &grants, history.drift_ppm)
        {
            let message = format!(
                "limit {name} of {resource} {scope_value}: {granted} granted, but only {allowed} allowed"
            );
            let evidence = grants_inside.iter().map(|grant| format!("{:?}", grant.operation)).collect();
            verdict.add_violation("S1", message, evidence);
        }
    }
}

fn count_denials(operations: &[Operation], definitions: &Definitions, verdict: &mut Verdict) {
    for operation in operations {
        let (Command::Acquire(acquire), Some((_, Ok(CommandOutcome::Denied(denial))))) =
            (&operation.call.command, operation.answer())
        else {
            continue;
        };
        match exhausted_limit(acquire, denial, definitions).map(|limit| &limit.kind) {
            Some(LimitKind::TokenBucket(_) | LimitKind::LeakyBucket(_)) => {
                verdict.count("S1 denials by checked buckets", 1);
            }
            Some(LimitKind::SlidingWindow(_)) => verdict.count("S1 denials by checked windows", 1),
            _ => {}
        }
    }
}

/// Returns the full limit that caused the denial, if its resource is in `definitions`.
fn exhausted_limit<'a>(
    acquire: &Acquire,
    denial: &Denial,
    definitions: &Definitions<'a>,
) -> Option<&'a Limit> {
    // Number 0 is the request's own resource, and its alternatives count from 1.
    let resource = match (denial.alternative as usize).checked_sub(1) {
        None => &acquire.resource,
        Some(at) => &acquire.alternatives.get(at)?.resource,
    };
    if denial.reason != DenialReason::LimitExhausted {
        return None;
    }
    let name = denial.limit.as_ref()?;
    let limits = &definitions.get(resource)?.limits;
    limits.iter().find(|limit| limit.name == *name && !limit.shadow)
}

/// Collects all releases except the definite failures, because a release with an unknown outcome may have
/// refunded its cost.
fn settlements<'a>(operations: &[Operation<'a>]) -> Settlements<'a> {
    let mut settlements = Settlements::default();
    for operation in operations {
        if let Command::Release(release) = &operation.call.command
            && !operation.has_definitely_failed()
        {
            settlements.record_release(release);
        }
    }
    settlements
}

/// Groups the grants by the counters that they debited. Leaves out replayed grants and unsent calls.
fn debits_by_counter<'a>(
    operations: &'a [Operation<'a>],
    definitions: &Definitions<'a>,
    settlements: &Settlements<'a>,
) -> Counters<'a> {
    let mut counters = Counters::new();
    for operation in operations {
        let Some(GrantReply { target, grant, received_at }) = grant_reply(operation) else { continue };
        if grant.replayed {
            continue;
        }
        let Some(resource) = definitions.get(target.resource) else { continue };
        for limit in resource.limits.iter().filter(|limit| !limit.shadow) {
            let Some(scope_value) = target.scope_value(limit) else { continue };
            let Some(weight) = settlements.final_weight(grant.permit, limit, target.weight(limit)) else {
                continue;
            };
            let counter = counters.entry((target.resource, &limit.name, scope_value));
            let (_, grants) = counter.or_insert_with(|| (limit, Vec::new()));
            grants.push(Debit { weight, operation, replied_at: received_at });
        }
    }
    counters
}

/// Returns what this kind of limit guarantees, if it is checked here. `max_weight` is the largest weight of a
/// single grant.
fn guarantee(kind: &LimitKind, max_weight: u64, drift_ppm: u64) -> Option<Guarantee> {
    match kind {
        LimitKind::TokenBucket(bucket) => Some(Guarantee {
            max_interval: None,
            burst: bucket.capacity,
            per_period: bucket.refill_amount,
            period: bucket.refill_period,
        }),
        // A leaky bucket grants first and pauses afterwards, so an interval can exceed the rate by its last
        // grant.
        LimitKind::LeakyBucket(bucket) => Some(Guarantee {
            max_interval: None,
            burst: max_weight,
            per_period: bucket.amount,
            period: bucket.period,
        }),
        LimitKind::SlidingWindow(window) => {
            let shortest = window.period.0 - max_drift_ns(window.period.0, drift_ppm);
            Some(Guarantee {
                max_interval: Some(Nanos(shortest)),
                burst: window.amount,
                per_period: 0,
                period: window.period,
            })
        }
        LimitKind::FixedWindow(_) | LimitKind::Concurrency(_) => None,
    }
}

/// Finds an interval with more grants than allowed.
///
/// `grants` must be in the order of their replies. The fullest intervals begin with an invocation and end
/// with a reply, so only those are tried.
fn find_overfull_interval<'g, 'a>(
    guarantee: &Guarantee,
    grants: &'g [Debit<'a>],
    drift_ppm: u64,
) -> Option<OverfullInterval<'g, 'a>> {
    for first in grants {
        let from = first.operation.invoked_at;
        // A grant that was answered before `from` was also requested before it.
        let answered_later = &grants[grants.partition_point(|grant| grant.replied_at < from)..];
        let requested_later = || answered_later.iter().filter(|grant| grant.operation.invoked_at >= from);
        let mut granted = 0;
        for grant in requested_later() {
            let elapsed = grant.replied_at.0 - from.0;
            if guarantee.max_interval.is_some_and(|max_interval| elapsed > max_interval.0) {
                break;
            }
            granted += u128::from(grant.weight);
            let longest_elapsed = u128::from(elapsed + max_drift_ns(elapsed, drift_ppm));
            let period = u128::from(guarantee.period.0);
            // Both sides of the comparison are multiplied by the period, which avoids a division and its
            // rounding.
            let scaled_allowed =
                u128::from(guarantee.burst) * period + longest_elapsed * u128::from(guarantee.per_period);
            if granted * period > scaled_allowed {
                let inside = requested_later().take_while(|other| other.replied_at <= grant.replied_at);
                return Some(OverfullInterval {
                    granted,
                    allowed: scaled_allowed / period,
                    grants_inside: inside.collect(),
                });
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use tollgate_limiter::{CallOutcome, LeakyBucket, SlidingWindow, TokenBucket};

    use super::*;
    use crate::{check::history_builder::*, history::Call};

    /// A run with one grant of cost 1 for each range, which lasts from the request to the reply.
    fn granted_during_ms(kind: LimitKind, grants: &[Range<u64>]) -> HistoryBuilder {
        let mut run = HistoryBuilder::new(resource_with_limit(kind));
        for (permit, span_ms) in (1..).zip(grants) {
            run.unlogged_call_ms(span_ms.clone(), acquire(&permit.to_string()), granted(permit));
        }
        run
    }

    /// A bucket that holds one token, and gains one token per second.
    fn bucket() -> LimitKind {
        LimitKind::TokenBucket(TokenBucket::new(1, 1, Nanos::from_secs(1)))
    }

    #[test]
    fn the_rate_checker_counts_only_grants_requested_and_answered_within_an_interval() {
        granted_during_ms(bucket(), &[5..10, 20..30]).violates("S1", check);
        granted_during_ms(bucket(), &[5..10, 6..1_020]).passes(check);

        let leaky_bucket = LeakyBucket::new(1, Nanos::from_secs(1));
        granted_during_ms(LimitKind::LeakyBucket(leaky_bucket), &[5..10, 900..910]).violates("S1", check);
        granted_during_ms(LimitKind::LeakyBucket(leaky_bucket), &[5..10, 900..1_010]).passes(check);

        let window = SlidingWindow::new(1, Nanos::from_secs(1), 1);
        granted_during_ms(LimitKind::SlidingWindow(window), &[5..10, 900..910]).violates("S1", check);
        granted_during_ms(LimitKind::SlidingWindow(window), &[5..10, 900..1_006]).passes(check);
    }

    #[test]
    fn the_rate_checker_detects_one_premature_grant_among_thousands() {
        // Grants are two seconds apart, except for one extra grant that follows its predecessor by 90 ms.
        let evenly_spaced: Vec<_> = (0..2_000).map(|grant| grant * 2_000 + 10..grant * 2_000 + 20).collect();
        let mut grants = evenly_spaced.clone();
        grants.insert(1_001, 2_000_100..2_000_110);
        let window = SlidingWindow::new(1, Nanos::from_millis(900), 1);
        for kind in [bucket(), LimitKind::SlidingWindow(window)] {
            granted_during_ms(kind.clone(), &evenly_spaced).passes(check);
            granted_during_ms(kind, &grants).violates("S1", check);
        }
    }

    #[test]
    fn the_rate_checker_counts_only_denials_caused_by_rate_limits() {
        let counted_cases = |kind, answer| {
            let mut run = granted_during_ms(kind, &[]);
            run.unlogged_call_ms(5..10, acquire("a"), answer);
            run.run_checker(check).case_counts.into_keys().collect::<Vec<_>>()
        };
        let window = SlidingWindow::new(1, Nanos::from_secs(1), 1);
        assert_eq!(counted_cases(bucket(), denied()), ["S1 denials by checked buckets"]);
        assert_eq!(
            counted_cases(LimitKind::SlidingWindow(window), denied()),
            ["S1 denials by checked windows"]
        );
        assert_eq!(counted_cases(resource_with_slots(1).limits.remove(0).kind, denied()), [""; 0]);
        let Ok(CommandOutcome::Denied(denial)) = denied() else { panic!("`denied` must return a denial") };
        let others_wait = Denial { reason: DenialReason::OthersWait, ..denial };
        assert_eq!(counted_cases(bucket(), Ok(CommandOutcome::Denied(others_wait))), [""; 0]);
    }

    #[test]
    fn an_unsent_call_does_not_count_against_the_limit() {
        let mut run = granted_during_ms(bucket(), &[5..10, 20..30]);
        run.unlogged_call_ms(11..12, release_with_outcome(1, CallOutcome::NotSent, None), released());
        // The outcome of this release is unknown.
        run.request_at_ms(40, Call::new(release_permit(1)));
        run.passes(check);
    }
}
