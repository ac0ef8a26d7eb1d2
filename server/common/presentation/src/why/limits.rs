//! Writes the sentences of `tollgate resource why` about limits that are used up.

use std::{cmp::Reverse, time::Duration};

use tollgate_proto::v1::{
    Blocker, CounterFigures, GetResourceUsageResponse, Limit, LimitFigures, Scope, limit::Kind,
};

use super::{
    SOON, delays,
    guesses::{guessed_wait, next_check},
    instances::list_names,
    obstacle::{Obstacle, State},
    slots,
    wording::{NOTHING_GRANTED, list, pluralize},
};
use crate::text::{
    code,
    duration::{from_wire, human},
    thousands,
};

/// A limit with at least this period is a quota.
pub(super) const QUOTA_PERIOD: Duration = Duration::from_secs(86_400);

/// A call is overdue once it has run this many times as long as the longest recent call.
const OVERDUE_FACTOR: u32 = 2;

pub const QUOTA_ADVICE: &str = "Stop the work that can wait, or raise the vendor's plan and the limit.";

/// One obstacle (a reason why requests wait) for each full limit. Skips shadow limits, which count calls but
/// never block them. `is_held_back` says that something else slows the calls.
pub fn obstacles(usage: &GetResourceUsageResponse, is_held_back: bool) -> Vec<Obstacle> {
    let has_grants = usage.times.is_none_or(|times| times.mean_wait.is_some());
    // A backlog always has a few requests in the queue, and no caller waits for those requests.
    let callers_wait = usage.waiting > 0 && usage.deferred_calls == 0;
    let has_background_work = delays::backlog(usage).or(delays::jobs(usage)).is_some();
    let mut obstacles = Vec::new();
    let mut limits: Vec<_> = with_figures(usage).filter(|(limit, _)| !limit.shadow).collect();
    // A denial names the limit that has room last.
    limits.sort_by_key(|(_, figures)| Reverse(figures.counters.first().and_then(room_in)));
    for (limit, figures) in limits {
        let has_room_soon = figures.counters.first().and_then(room_in).is_none_or(|wait| wait <= 2 * SOON);
        let has_blocked_callers = callers_wait || denies_callers(limit, usage, has_background_work);
        let calls_run =
            has_grants && !is_held_back && !has_blocked_callers && (has_room_soon || has_background_work);
        let if_full = obstacle_if_full(limit, figures, usage, calls_run);
        let of_limit = obstacle_if_crowded(limit, figures).into_iter().chain(if_full);
        obstacles.extend(of_limit.map(|obstacle| obstacle.with_limit(&limit.name)));
    }
    obstacles
}

/// Whether a limit has recently denied requests that need `limit`. Backlogs and jobs are denied all the time,
/// so if there are any, only the denials of callers count.
fn denies_callers(limit: &Limit, usage: &GetResourceUsageResponse, has_background_work: bool) -> bool {
    usage.blocked.iter().any(|blocked| {
        let needs_limit = blocked.limit == limit.name || limit.operations.is_empty();
        let is_denied = if has_background_work { blocked.turned_away } else { blocked.denied > 0 };
        blocked.blocker() == Blocker::Limit && needs_limit && is_denied
    })
}

/// The limits of a day or longer that are in use.
pub fn used_quotas(usage: &GetResourceUsageResponse) -> impl Iterator<Item = &LimitFigures> {
    let quotas = with_figures(usage).filter(|(limit, _)| {
        period(limit) >= QUOTA_PERIOD && !matches!(limit.kind, Some(Kind::Concurrency(_)))
    });
    quotas
        .map(|(_, figures)| figures)
        .filter(|figures| figures.counters.iter().any(|counter| counter.used > 0))
}

/// The words with which all screens and alerts name the end of a wait.
pub fn next_permit(room_in: Duration) -> String {
    format!("The next permit comes in {}", human(room_in))
}

/// Warns about each limit that counts a dimension, such as LLM tokens, if the latest calls reported no amount
/// for it.
pub fn uncounted_sentences(usage: &GetResourceUsageResponse) -> impl Iterator<Item = String> {
    usage.limits.iter().filter(|figures| figures.uncounted_calls > 0).filter_map(move |figures| {
        let limits = &usage.resource.as_ref()?.limits;
        let Limit { name, dimension, .. } = limits.iter().find(|limit| limit.name == figures.limit)?;
        let calls = match figures.uncounted_calls {
            1 => "call".to_owned(),
            calls => format!("{} calls", thousands(calls)),
        };
        Some(format!(
            "`{name}` counted nothing for the last {calls}, which named no amount of `{dimension}`. If such calls use \
             `{dimension}`, send `amounts` with their permits, or give the proxy a route with `usage` or `dimension`."
        ))
    })
}

/// A sentence for each limit that is not full yet, and whose usage comes mostly from programs outside
/// Tollgate.
pub fn used_by_others_sentences(usage: &GetResourceUsageResponse) -> Vec<String> {
    let mut sentences = Vec::new();
    for figures in &usage.limits {
        if let [counter] = &figures.counters[..]
            && counter.available > 0
            && counter.used_by_others > counter.used / 2
        {
            let amount = thousands(counter.used_by_others);
            sentences.push(format!(
                "By the vendor's figures, programs outside Tollgate have used {amount} of `{}`.",
                figures.limit
            ));
        }
    }
    sentences
}

fn with_figures(usage: &GetResourceUsageResponse) -> impl Iterator<Item = (&Limit, &LimitFigures)> {
    let limits = usage.resource.iter().flat_map(|resource| &resource.limits);
    limits.filter_map(|limit| Some((limit, usage.limits.iter().find(|figures| figures.limit == limit.name)?)))
}

/// The obstacle for a limit that refuses further keys, consumers or subjects.
fn obstacle_if_crowded(limit: &Limit, figures: &LimitFigures) -> Option<Obstacle> {
    if figures.refused_scope_values == 0 || figures.scope_values < limit.max_scope_values.into() {
        return None;
    }
    let sentence = format!(
        "New {} are refused ({}), because `{}` already counts {} of them. Raise its `max_scope_values`.",
        scope_noun(limit),
        pluralize(figures.refused_scope_values, "recent request", "recent requests"),
        limit.name,
        thousands(figures.scope_values)
    );
    Some(Obstacle::limited(sentence).needing_action())
}

/// The obstacle for a limit that has no room, or that the vendor has reported as used up.
fn obstacle_if_full(
    limit: &Limit,
    figures: &LimitFigures,
    usage: &GetResourceUsageResponse,
    calls_run: bool,
) -> Option<Obstacle> {
    if !matches!(limit.scope(), Scope::Resource | Scope::Unspecified) {
        return scoped_obstacle_if_full(limit, figures);
    }
    let counter = figures.counters.first()?;
    let blocked_for = blocked_by_vendor_for(counter);
    if !blocked_for.is_zero() {
        let nothing_granted = nothing_granted_phrase(limit);
        let cause = format!("because the vendor said that `{}` is used up", limit.name);
        let sentence = if let Some(wait) = guessed_wait(limit, counter) {
            format!("{nothing_granted}, {cause}. {}.", next_check(wait))
        } else {
            let wait = human(room_in(counter).unwrap_or(blocked_for));
            format!("{nothing_granted} for another {wait}, {cause}.")
        };
        return Some(obstacle(limit, blocked_for, sentence));
    }
    if counter.available > 0 {
        return None;
    }
    if let Some(Kind::Concurrency(_)) = limit.kind {
        return Some(full_slots_obstacle(limit, counter, usage, calls_run));
    }
    Some(used_up_obstacle(limit, counter, calls_run))
}

/// The obstacle for a concurrency limit without a free slot. Calls do not run at full speed if a slot's call
/// was given up, or if even the youngest call is overdue, as after the death of their worker.
fn full_slots_obstacle(
    limit: &Limit,
    counter: &CounterFigures,
    usage: &GetResourceUsageResponse,
    calls_run: bool,
) -> Obstacle {
    let slots = slots::explain_all_slots_held(&limit.name, counter, &usage.held);
    let longest_call = usage.times.and_then(|times| times.longest_call).map(from_wire);
    let is_overdue = longest_call.is_some_and(|longest| slots.expected_wait > OVERDUE_FACTOR * longest);
    let calls_run = calls_run && !slots.has_given_up_calls && !is_overdue;
    let opening = match slots.certain_wait {
        Some(wait) => format!("New calls must wait {}{}, because", human(wait), operations_suffix(limit)),
        None => opening(limit, slots.expected_wait <= SOON, calls_run),
    };
    obstacle(limit, slots.expected_wait, format!("{opening} {}", slots.reason))
}

/// The obstacle for a window or bucket that has no room.
fn used_up_obstacle(limit: &Limit, counter: &CounterFigures, calls_run: bool) -> Obstacle {
    let others = match counter.used_by_others {
        0 => String::new(),
        others => format!(", {} of them by programs outside Tollgate", thousands(others)),
    };
    let note_on_others = match counter.used_by_others {
        0 => "",
        _ => {
            " The use by others is the vendor's figure. A call checks it every 5 minutes, and after `tollgate resource resume`."
        }
    };
    let recovers_in = time_to_recover(limit, counter);
    let room_sentence = match (guessed_wait(limit, counter), room_in(counter)) {
        (Some(wait), _) => next_check(wait),
        (None, Some(wait)) => next_permit(wait),
        // The leader has stated no time for the next permit.
        (None, None) => format!("It has room within {}", human(recovers_in)),
    };
    // A leaky bucket is full after every call.
    let figures = match limit.kind {
        Some(Kind::LeakyBucket(_)) => "spaces the calls evenly".to_owned(),
        _ => format!("is used up: {} of {}{others}", thousands(counter.used), thousands(counter.amount)),
    };
    let is_normal = recovers_in <= SOON || period(limit) < QUOTA_PERIOD;
    let opening = opening(limit, is_normal, calls_run);
    let advice = if is_normal || counter.used_by_others > 0 {
        note_on_others.to_owned()
    } else {
        format!(" {QUOTA_ADVICE}")
    };
    let sentence = format!("{opening} `{}` {figures}. {room_sentence}.{advice}", limit.name);
    Obstacle { is_normal, needs_action: !is_normal, ..obstacle(limit, recovers_in, sentence) }
}

/// The time until a token bucket has room, or until any other limit is unused. It decides the state.
pub(super) fn time_to_recover(limit: &Limit, counter: &CounterFigures) -> Duration {
    let refilled_in = counter.full_in.map(from_wire).unwrap_or_default();
    let Some(Kind::TokenBucket(_)) = limit.kind else { return refilled_in };
    // A bucket has room once `available` is back at 1. If that is -4 and `used` is 100, it needs 5 of the 100
    // tokens that return within `refilled_in`.
    let missing = counter.available.unsigned_abs().saturating_add(1);
    refilled_in.mul_f64(missing as f64 / counter.used.max(missing) as f64)
}

fn room_in(counter: &CounterFigures) -> Option<Duration> {
    counter.room_in.map(from_wire)
}

fn scope_noun(limit: &Limit) -> &'static str {
    match limit.scope() {
        Scope::Key => "keys",
        Scope::Consumer => "consumers",
        _ => "subjects",
    }
}

/// The obstacle that lists the keys, consumers or subjects for which a scoped limit has no room.
fn scoped_obstacle_if_full(limit: &Limit, figures: &LimitFigures) -> Option<Obstacle> {
    let full: Vec<_> = figures
        .counters
        .iter()
        .filter(|counter| counter.available <= 0 || !blocked_by_vendor_for(counter).is_zero())
        .collect();
    let names: Vec<_> = full.iter().take(3).map(|counter| counter.scope_value.clone()).collect();
    let first_room_in = full.iter().map(|counter| time_until_refilled(counter)).min()?;
    let used_up = figures.used_up.max(full.len() as u64);
    let wait = full.iter().filter_map(|counter| room_in(counter)).min().unwrap_or(first_room_in);
    let when = if full.iter().any(|counter| guessed_wait(limit, counter) == Some(wait)) {
        next_check(wait)
    } else {
        format!("The first of them has room within {}", human(wait))
    };
    let sentence = format!(
        "`{}` is used up for {} of {} {}{}: {}. {when}.",
        limit.name,
        thousands(used_up),
        thousands(figures.scope_values),
        scope_noun(limit),
        operations_suffix(limit),
        list_names(&names, used_up)
    );
    // Keys are a fixed set, whereas a new consumer or subject would get a new counter.
    let all_keys_are_full = limit.scope() == Scope::Key && full.len() as u64 == figures.scope_values;
    let state = if all_keys_are_full && first_room_in > SOON { State::Stopped } else { State::Limited };
    let is_normal =
        period(limit) < QUOTA_PERIOD && full.iter().all(|counter| blocked_by_vendor_for(counter).is_zero());
    Some(Obstacle { is_normal, ..Obstacle::new(state, sentence) })
}

/// A full limit stops the resource only if it counts all calls, and stays full for long.
fn obstacle(limit: &Limit, expected_wait: Duration, sentence: String) -> Obstacle {
    let counts_all = limit.operations.is_empty() && limit.dimension.is_empty() && !limit.catch_all;
    Obstacle::new(if counts_all && expected_wait > SOON { State::Stopped } else { State::Limited }, sentence)
}

/// The words before the reason why a limit is full. A rate or slots that are in full use are normal, unlike a
/// used-up quota.
fn opening(limit: &Limit, is_normal: bool, calls_run: bool) -> String {
    if is_normal && !calls_run {
        format!("New calls must wait{}, because", operations_suffix(limit))
    } else if is_normal {
        format!("Calls run at full speed{}, and", operations_suffix(limit))
    } else {
        format!("{}, because", nothing_granted_phrase(limit))
    }
}

/// The length of a window, or the period of a bucket's rate.
pub(super) fn period(limit: &Limit) -> Duration {
    let period = match &limit.kind {
        Some(Kind::FixedWindow(window)) => window.period,
        Some(Kind::SlidingWindow(window)) => window.period,
        Some(Kind::TokenBucket(bucket)) => bucket.refill_period,
        Some(Kind::LeakyBucket(bucket)) => bucket.period,
        _ => None,
    };
    // A window that follows the calendar has no period.
    period.map_or(QUOTA_PERIOD, from_wire)
}

fn nothing_granted_phrase(limit: &Limit) -> String {
    match limit.dimension.as_str() {
        "" => format!("{NOTHING_GRANTED}{}", operations_suffix(limit)),
        dimension => format!("Nothing that needs `{dimension}` is granted{}", operations_suffix(limit)),
    }
}

fn operations_suffix(limit: &Limit) -> String {
    if limit.catch_all {
        return " for requests that no other limit counts (name their operation or path)".to_owned();
    }
    let excluded: Vec<_> =
        limit.operations.iter().filter_map(|pattern| pattern.strip_prefix('!').map(code)).collect();
    if !excluded.is_empty() && limit.operations.iter().any(|pattern| pattern == "**") {
        return format!(" apart from {}", list(&excluded));
    }
    let operations: Vec<_> = limit.operations.iter().map(|pattern| code(pattern)).collect();
    if operations.is_empty() { String::new() } else { format!(" for {}", list(&operations)) }
}

/// How long the counter stays blocked because the vendor has said that it is used up. Zero if it is not
/// blocked.
fn blocked_by_vendor_for(counter: &CounterFigures) -> Duration {
    counter.held_for.map_or(Duration::ZERO, from_wire)
}

/// The time until the counter's whole amount is available again.
fn time_until_refilled(counter: &CounterFigures) -> Duration {
    let refilled_in = counter.full_in.map_or(Duration::ZERO, from_wire);
    blocked_by_vendor_for(counter).max(refilled_in)
}
