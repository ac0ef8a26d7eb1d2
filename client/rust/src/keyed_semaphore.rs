//! A semaphore for each of any number of keys.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Gives each key the same number of turns, first come first served. A key that nobody uses is forgotten.
pub(crate) struct KeyedSemaphore {
    turns_per_key: usize,
    lines: Mutex<BTreeMap<u64, Line>>,
}

struct Line {
    turns: Arc<Semaphore>,
    /// Those that have their turn included.
    length: usize,
}

/// A place in the line of a key, until it is dropped.
pub(crate) struct Ticket<'a> {
    of: &'a KeyedSemaphore,
    key: u64,
    turns: Arc<Semaphore>,
    turn: Option<OwnedSemaphorePermit>,
}

impl KeyedSemaphore {
    pub(crate) fn new(turns_per_key: usize) -> KeyedSemaphore {
        KeyedSemaphore { turns_per_key, lines: Mutex::default() }
    }

    /// The ticket has its turn at once if one is free.
    pub(crate) fn join(&self, key: u64) -> Ticket<'_> {
        let mut lines = self.lines.lock();
        let empty = || Line { turns: Arc::new(Semaphore::new(self.turns_per_key)), length: 0 };
        let line = lines.entry(key).or_insert_with(empty);
        line.length += 1;
        Ticket { of: self, key, turns: line.turns.clone(), turn: line.turns.clone().try_acquire_owned().ok() }
    }
}

impl Ticket<'_> {
    pub(crate) fn has_turn(&self) -> bool {
        self.turn.is_some()
    }

    /// Waits for its turn, unless it has it.
    pub(crate) async fn turn(&mut self) {
        if !self.has_turn() {
            self.turn = self.turns.clone().acquire_owned().await.ok();
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut lines = self.of.lines.lock();
        let Some(line) = lines.get_mut(&self.key) else { return };
        line.length -= 1;
        if line.length == 0 {
            lines.remove(&self.key);
        }
    }
}
