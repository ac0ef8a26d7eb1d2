//! Measures on the leader how long each follower takes to store the entries that a quorum already has.
//!
//! The leader notes its commit index, waits until the follower has that entry, and then notes it again.

/// One follower's lag, in ticks.
pub struct Lag {
    awaited_index: u64,
    awaited_since_tick: u64,
    /// How long the follower took to reach the previous index.
    last_ticks: u64,
}

impl Lag {
    pub fn new(committed: u64, tick: u64) -> Lag {
        Lag { awaited_index: committed, awaited_since_tick: tick, last_ticks: 0 }
    }

    /// Call this on every tick, with the last entry that the follower has stored.
    pub fn check(&mut self, matched: u64, committed: u64, tick: u64) {
        if matched >= self.awaited_index {
            *self = Lag { last_ticks: tick - self.awaited_since_tick, ..Lag::new(committed, tick) };
        }
    }

    pub fn ticks(&self, tick: u64) -> u64 {
        self.last_ticks.max(tick - self.awaited_since_tick)
    }
}
