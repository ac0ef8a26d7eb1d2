//! The calls of one upstream that wait in the cluster's queue.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::call::Labels;

/// A refusal says nothing any more after this time: an operator may have lifted its cause.
const REFUSAL_COUNTS_FOR: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct Waiters(Mutex<State>);

#[derive(Default)]
struct State {
    next: u64,
    since: BTreeMap<u64, Instant>,
    by_labels: HashMap<Labels, u64>,
    /// When the last call was refused, and how far away its turn was. A grant clears it.
    refused: Option<(Instant, Duration)>,
}

/// A call that waits, until this is dropped.
pub struct Place<'a> {
    /// How many calls with the same labels came before it.
    pub ahead: u64,
    number: u64,
    labels: Labels,
    waiters: &'a Waiters,
}

/// How calls fare now.
pub struct Backlog {
    pub waiting: u64,
    pub longest_wait: Duration,
    /// If the last call was refused: how far away its turn still is.
    pub blocked_for: Duration,
}

impl Waiters {
    pub fn enter(&self, labels: &Labels) -> Place<'_> {
        let mut state = self.0.lock();
        state.next += 1;
        let number = state.next;
        state.since.insert(number, Instant::now());
        let count = state.by_labels.entry(labels.clone()).or_default();
        *count += 1;
        Place { ahead: *count - 1, number, labels: labels.clone(), waiters: self }
    }

    pub fn refused(&self, turn_in: Duration) {
        self.0.lock().refused = Some((Instant::now(), turn_in));
    }

    pub fn served(&self) {
        self.0.lock().refused = None;
    }

    pub fn backlog(&self) -> Backlog {
        let state = self.0.lock();
        Backlog {
            waiting: state.since.len() as u64,
            longest_wait: state.since.values().next().map(Instant::elapsed).unwrap_or_default(),
            blocked_for: state
                .refused
                .filter(|(at, _)| at.elapsed() < REFUSAL_COUNTS_FOR)
                .map(|(at, turn_in)| turn_in.saturating_sub(at.elapsed()))
                .unwrap_or_default(),
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.0.lock();
        state.since.remove(&self.number);
        match state.by_labels.get_mut(&self.labels) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(state.by_labels.remove(&self.labels)),
        }
    }
}
