//! Says in sentences why permits of a resource are granted or not: what is in the way, until when, whose
//! doing it is, and what can be done about it. The command line, the `/v1` routes and the dashboard show the
//! same sentences.
//!
//! The child modules find the *obstacles*, such as a pause or a full limit. The worst obstacle decides the
//! [`State`]. [`explain`] starts with the obstacles' sentences, and adds failed calls, general remarks and
//! the times of recent calls.

mod budgets;
mod delays;
mod failures;
mod gauge;
mod guesses;
mod instances;
mod keys;
mod late_permits;
mod leases;
mod limits;
mod obstacle;
mod paces;
mod real_limit;
mod shadow;
mod slots;
mod vendor;
mod wording;

#[cfg(test)]
mod tests;

use std::time::Duration;

use serde_json::{Value, json};
use tollgate_proto::v1::{Alert, FullestLimit, GetResourceUsageResponse};

pub(crate) use self::{
    budgets::explain_stop,
    guesses::PROBE_INTERVAL,
    leases::{LEASE_ADVICE, STOP_ADVICE, has_worker_stopped},
    limits::{QUOTA_ADVICE, next_permit},
};
pub use self::{
    budgets::{stop_sentence, usable_reserve},
    delays::call_times,
    gauge::{NEAR_PERCENT, percent},
    guesses::{guessed_wait, next_check},
    instances::instance_sentences,
    limits::used_quotas,
    obstacle::State,
    shadow::shadow_sentences,
    slots::{LoweredSlots, lowered_slots},
};
use self::{obstacle::Obstacle, wording::pluralize};
use crate::{
    health::{STORAGE_FULL, wall_time_warning},
    text::{
        duration::{self, from_wire},
        thousands,
    },
};

/// A wait of up to this long is normal. A full limit counts as stopping its resource only if it stays full
/// for longer.
pub const SOON: Duration = Duration::from_secs(60);

/// Lets `gauge::fullest` choose among all limits.
const ANY_LIMIT: Option<&str> = None;

const TEMPLATE_IS_OPEN: &str = "Each instance of this template grants permits within its own limits.";

/// The state of a resource, with the sentences that explain it.
#[derive(Clone, Debug, PartialEq)]
pub struct Explanation {
    /// The state that the worst obstacle causes.
    pub state: State,
    /// The state is `Stopped` only because work uses all of a rate.
    pub at_full_speed: bool,
    /// At least one sentence, starting with the most important.
    pub sentences: Vec<String>,
    /// How many of the first sentences give the cause, the time and what to do. The rest are details.
    pub leading: usize,
    /// Calls fail although they get permits, or a circuit is not closed.
    pub failing: bool,
    /// How many calls have failed lately.
    pub failed_calls: u64,
    /// The limit whose usage is drawn as a gauge beside the first sentence.
    pub gauge: Option<FullestLimit>,
    /// The sentence about the times of recent calls, which stays the last one.
    times: Option<String>,
}

/// The main sentences of an explanation, and the gauge that goes with the first of them.
struct Summary {
    sentences: Vec<String>,
    gauge: Option<FullestLimit>,
}

/// Explains the figures of a resource.
pub fn explain(usage: &GetResourceUsageResponse) -> Explanation {
    let obstacles = obstacles(usage);
    let state = obstacles.first().map_or(State::Granting, |worst| worst.state);
    let at_full_speed = state == State::Stopped
        && obstacles.iter().all(|obstacle| obstacle.is_normal || obstacle.state != State::Stopped);
    // Beside the first sentence, these sentences lead the explanation.
    let serious =
        obstacles.iter().filter(|obstacle| obstacle.needs_action || obstacle.state == State::Stopped);
    let mut important: Vec<_> =
        serious.chain(obstacles.first()).map(|obstacle| obstacle.sentence.clone()).collect();
    important.extend(delays::jobs(usage).map(|jobs| jobs.sentence));
    important.extend(shadow_sentences(usage));
    important.extend(leases::outlasted(usage));
    important.extend(leases::reset_advice(usage));
    let Summary { mut sentences, gauge } = if obstacles.is_empty() {
        summarize_unblocked(usage)
    } else {
        summarize_obstacles(usage, obstacles, state)
    };

    let failures = failures::failures(usage, state);
    let client_errors = failures::client_errors(usage);
    for (errors, are_urgent) in [client_errors, (failures.sentences, failures.is_failing)] {
        // Urgent errors are mentioned first, unless the resource grants nothing at all.
        let insert_at = if are_urgent && state != State::Stopped { 0 } else { sentences.len() };
        important.extend(errors.first().filter(|_| are_urgent).cloned());
        sentences.splice(insert_at..insert_at, errors);
    }

    sentences.extend(remarks(usage));
    important.extend(sentences.first().cloned());
    sentences.sort_by_key(|sentence| !important.contains(sentence));
    let leading = sentences.partition_point(|sentence| important.contains(sentence));
    let times = usage.times.and_then(call_times);
    sentences.extend(times.clone());
    Explanation {
        state,
        at_full_speed,
        sentences,
        leading,
        failing: failures.is_failing,
        failed_calls: failures.calls,
        gauge,
        times,
    }
}

impl Explanation {
    /// Adds when the quotas of the resource `name` will run out, which the cluster's `alerts` forecast.
    pub fn with_forecasts(mut self, name: &str, alerts: &[Alert]) -> Explanation {
        for sentence in crate::alerts::forecasts(name, alerts) {
            self.sentences.insert(self.leading, sentence);
            self.leading += 1;
        }
        self
    }

    /// The explanation of the resource `name`, as JSON.
    pub fn json(&self, name: &str) -> Value {
        json!({ "name": name, "state": self.state.word(), "failing": self.failing, "sentences": self.sentences, "leading": self.leading })
    }
}

/// All obstacles of a resource, starting with the worst.
fn obstacles(usage: &GetResourceUsageResponse) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    if usage.storage_full {
        obstacles.push(Obstacle::new(State::Stopped, STORAGE_FULL.to_owned()));
    }
    obstacles.extend(instances::obstacle(usage));
    obstacles.extend(wall_time_warning(usage.wall_time_ahead).map(Obstacle::limited));
    obstacles.extend(vendor::obstacles(usage));
    obstacles.extend(late_permits::obstacle(usage));
    obstacles.extend(slots::obstacles(usage));
    let is_held_back = !obstacles.is_empty();
    obstacles.extend(limits::obstacles(usage, is_held_back));
    obstacles.extend(budgets::obstacles(usage));
    obstacles.extend(delays::obstacles(usage));
    obstacles.extend(delays::jobs(usage));
    obstacles.extend(delays::backlog(usage));
    if obstacles.iter().any(|obstacle| obstacle.state == State::Stopped && !obstacle.is_normal) {
        obstacles = obstacles.into_iter().map(Obstacle::during_stop).collect();
    }
    // Equally bad obstacles keep this order, which goes from the whole resource to its parts.
    obstacles
        .sort_by_key(|obstacle| (obstacle.state, obstacle.state != State::Stopped && !obstacle.needs_action));
    obstacles
}

/// Summarizes a resource without obstacles. The gauge shows its fullest limit.
fn summarize_unblocked(usage: &GetResourceUsageResponse) -> Summary {
    let gauge = gauge::fullest(usage, ANY_LIMIT);
    let is_template = usage.resource.as_ref().is_some_and(|resource| resource.instances.is_some());
    let mut sentences = Vec::new();
    if failures::has_stalled_proxy(usage) {
        // The limits have room, but too little for the proxy's calls.
        if let Some(fullest) = &gauge {
            sentences.push(format!("The fullest limit is `{}`: {}.", fullest.limit, format_usage(fullest)));
        }
    } else if usage.resource.as_ref().is_some_and(tollgate_definitions::shadow::covers) {
        sentences.push("Permits are granted: all limits are in shadow.".to_owned());
    } else if gauge.is_none() && usage.limits.iter().any(|figures| figures.shadow_calls > 0) {
        sentences.push("Permits are granted: every enforced limit has room.".to_owned());
    } else if is_template {
        sentences.push(TEMPLATE_IS_OPEN.to_owned());
    } else {
        sentences.push(granting_sentence(gauge.as_ref()));
    }
    Summary { sentences, gauge }
}

/// Lists the obstacles. If the first sentence names a limit, the gauge shows that limit.
fn summarize_obstacles(usage: &GetResourceUsageResponse, obstacles: Vec<Obstacle>, state: State) -> Summary {
    let blocking_limit = obstacles.first().and_then(|worst| worst.limit.clone());
    let mut sentences: Vec<_> = obstacles.into_iter().map(|obstacle| obstacle.sentence).collect();
    let fullest = gauge::fullest(usage, ANY_LIMIT);
    let Some(blocking_limit) = blocking_limit else { return Summary { sentences, gauge: fullest } };

    // A quota that runs out matters more than a limit that is full for a moment.
    if let Some(quota) = fullest
        && quota.near
        && quota.limit != blocking_limit
        && state != State::Stopped
    {
        sentences.insert(0, format!("`{}` is nearly used up: {}.", quota.limit, format_usage(&quota)));
        return Summary { sentences, gauge: Some(quota) };
    }
    Summary { sentences, gauge: gauge::fullest(usage, Some(&blocking_limit)) }
}

/// Further facts about the resource, which do not affect its state.
fn remarks(usage: &GetResourceUsageResponse) -> Vec<String> {
    let mut sentences = Vec::new();
    sentences.extend(shadow_sentences(usage));
    sentences.extend(leases::outlasted(usage));
    sentences.extend(leases::abandoned(usage));
    sentences.extend(leases::reset_advice(usage));
    sentences.extend(leases::hold_advice(usage));
    sentences.extend(real_limit::bursts(usage));
    sentences.extend(real_limit::advertised(usage));
    sentences.extend(queue_sentence(usage));
    sentences.extend(late_permits::remark(usage));
    sentences.extend(delays::denials(usage));
    sentences.extend(budgets::unused_reserve_sentence(usage));
    sentences.extend(limits::used_by_others_sentences(usage));
    sentences.extend(limits::uncounted_sentences(usage));
    if let Some(resource) = &usage.resource
        && !resource.template.is_empty()
        && usage.reached_max_instances == 0
    {
        sentences.push(format!("This is an instance of the template `{}`.", resource.template));
    }
    sentences
}

/// The sentence about waiting requests. It omits their number if the obstacles' sentences have already
/// counted them all.
fn queue_sentence(usage: &GetResourceUsageResponse) -> Option<String> {
    let oldest_wait = usage.consumers.iter().filter_map(|consumer| consumer.oldest_wait).map(from_wire).max();
    let explained: u64 = usage.blocked.iter().map(|blocked| blocked.waiting).sum();
    match oldest_wait {
        Some(wait) if explained >= usage.waiting && explained > 0 => {
            Some(format!("The oldest request has waited for {}.", duration::human(wait)))
        }
        _ => waiting_sentence(usage.waiting, oldest_wait),
    }
}

fn granting_sentence(fullest: Option<&FullestLimit>) -> String {
    match fullest {
        Some(fullest) => format!(
            "Permits are granted: every limit has room. The fullest is `{}`: {}.",
            fullest.limit,
            format_usage(fullest)
        ),
        None => "Permits are granted: all limits are unused.".to_owned(),
    }
}

fn format_usage(fullest: &FullestLimit) -> String {
    format!("{} of {}", thousands(fullest.used), thousands(fullest.amount))
}

fn waiting_sentence(waiting: u64, oldest: Option<Duration>) -> Option<String> {
    if waiting == 0 {
        return None;
    }
    let requests = pluralize(waiting, "request waits", "requests wait");
    Some(match oldest {
        Some(oldest) if !oldest.is_zero() => {
            format!("{requests} for a permit, the first of them for {}.", duration::human(oldest))
        }
        _ => format!("{requests} for a permit."),
    })
}
