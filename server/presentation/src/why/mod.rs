//! Says in sentences why permits of a resource are granted or not: what is in the way, until when, whose doing it is, and what
//! can be done about it. The command line, the `/v1` routes and the dashboard show the same sentences.

mod limits;
mod shares;
mod vendor;

#[cfg(test)]
mod tests;

use std::time::Duration;

use serde_json::{Value, json};
use tollgate_proto::v1::{CounterFigures, GetResourceUsageResponse};

use crate::{
    health::STORAGE_FULL,
    text::{
        duration::{self, from_wire},
        thousands,
    },
};

/// A request that waits no longer than this is not stuck: a limit that has room again by then works as it should.
pub const SOON: Duration = Duration::from_secs(60);

/// How well permits are granted, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// None are granted, and that will not change soon.
    Stopped,
    /// Some have to wait: for a moment, or for certain operations, keys or consumers.
    Limited,
    /// All limits have room.
    Granting,
}

/// Why it is so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// As the worst thing that is in the way makes it.
    pub state: State,
    /// At least one. The first says most.
    pub sentences: Vec<String>,
}

/// One thing that is in the way.
struct Obstacle {
    state: State,
    sentence: String,
}

/// Explains the figures of a resource.
pub fn explain(usage: &GetResourceUsageResponse) -> Explanation {
    let storage =
        usage.storage_full.then(|| Obstacle { state: State::Stopped, sentence: STORAGE_FULL.to_owned() });
    let mut obstacles = Vec::from_iter(storage);
    obstacles.extend(vendor::obstacles(usage));
    obstacles.extend(limits::obstacles(usage));
    obstacles.extend(shares::obstacles(usage));
    // Those that are as bad stay in this order, which goes from the whole resource to its parts.
    obstacles.sort_by_key(|obstacle| obstacle.state);
    let state = obstacles.first().map_or(State::Granting, |worst| worst.state);
    let mut sentences: Vec<_> = obstacles.into_iter().map(|obstacle| obstacle.sentence).collect();
    if sentences.is_empty() {
        sentences.push(all_well(usage));
    }
    sentences.extend(waiting(usage));
    Explanation { state, sentences }
}

impl Explanation {
    /// As JSON.
    pub fn json(&self, name: &str) -> Value {
        json!({ "name": name, "state": self.state.word(), "sentences": self.sentences })
    }
}

impl State {
    /// The word for it in JSON and on screens.
    pub fn word(self) -> &'static str {
        match self {
            State::Stopped => "stopped",
            State::Limited => "limited",
            State::Granting => "granting",
        }
    }
}

fn all_well(usage: &GetResourceUsageResponse) -> String {
    let counters = usage.limits.iter().flat_map(|limit| limit.counters.iter().map(move |of| (limit, of)));
    let fullest = counters.max_by_key(|(_, counter)| (percent_used(counter), counter.used));
    match fullest {
        Some((limit, counter)) if counter.used > 0 => format!(
            "Permits are granted: every limit has room. Most is used of `{}`: {} of {}.",
            limit.limit,
            thousands(counter.used),
            thousands(counter.amount)
        ),
        _ => "Permits are granted: nothing of any limit is used.".to_owned(),
    }
}

fn waiting(usage: &GetResourceUsageResponse) -> Option<String> {
    let oldest = usage.consumers.iter().filter_map(|of| of.oldest_wait).map(from_wire).max();
    let oldest = oldest.filter(|oldest| !oldest.is_zero());
    let oldest = oldest.map(|oldest| format!(", the first of them for {}", duration::human(oldest)));
    let requests = count(usage.waiting, "request waits", "requests wait");
    (usage.waiting > 0).then(|| format!("{requests} for a permit{}.", oldest.unwrap_or_default()))
}

/// How much of a counter is in use, in whole percent.
pub fn percent_used(counter: &CounterFigures) -> u64 {
    let percent = u128::from(counter.used) * 100 / u128::from(counter.amount.max(1));
    u64::try_from(percent).unwrap_or(u64::MAX)
}

/// `1 request waits`, `1,200 requests wait`.
fn count(number: u64, one: &str, many: &str) -> String {
    format!("{} {}", thousands(number), if number == 1 { one } else { many })
}

/// `a`, `a and b`, `a, b, c and 4 others`.
fn list(items: &[String]) -> String {
    const SHOWN: usize = 3;
    let (shown, others) = items.split_at(items.len().min(SHOWN));
    match (shown, others.len()) {
        (shown, 1..) => format!("{} and {} more", shown.join(", "), thousands(others.len() as u64)),
        ([all @ .., last], 0) if !all.is_empty() => format!("{} and {last}", all.join(", ")),
        (shown, 0) => shown.concat(),
    }
}
