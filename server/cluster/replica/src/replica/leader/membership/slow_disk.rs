//! Detects that the leader's own disk delays the cluster.
//!
//! Raft applies an entry only once it is durable locally, so every reply waits for the leader's disk. The
//! leader follows one entry at a time, and compares how long its own write takes with how long the other
//! voters take to commit the entry without it. Both times come from the same entry and the same clock. Disks
//! that are all slow, or a busy machine, delay both. If the others are not a quorum, they commit nothing
//! alone, and the leader's disk never counts as slow.

use raft::RaftLog;
use tollgate_limiter::Nanos;

use crate::{log::Log, replica::ELECTION_TICKS};

/// The leader's disk write counts as late if it takes this many times as long as the other voters take to
/// commit the same entry. The factor must exceed two, because even on equal disks a write may first have to
/// wait for the previous fsync.
const LATE_FACTOR: u64 = 4;

/// The leader's disk write counts as late only if it also takes this much longer than the other voters take.
/// A smaller delay is not worth an election.
const LATE_BY: Nanos = Nanos::from_millis(100);

/// The disk counts as slow after this many ticks with a late write, unless a write was on time in between.
const LATE_TICKS: u64 = 2 * ELECTION_TICKS as u64;

/// Measures whether the leader's disk writes are slower than those of the other voters.
#[derive(Default)]
pub struct DiskLag {
    timed_write: Option<TimedWrite>,
    /// The end of the log at the previous check, to notice new entries.
    last_index: u64,
    late_ticks: u64,
}

/// The log entry whose write is being timed. It is not durable on the leader yet.
struct TimedWrite {
    index: u64,
    began_at: Nanos,
    /// How long the other voters took to commit the log entry.
    quorum_latency: Option<Nanos>,
}

/// The timings of a leader's disk write that takes much longer than the other voters' writes.
pub struct LateWrite {
    /// How long the leader's disk has taken so far.
    pub pending_for: Nanos,
    /// How long the other voters took to commit the log entry.
    pub quorum_latency: Nanos,
}

impl DiskLag {
    /// Checks whether the log entry that is being timed has become durable or committed, and starts timing a
    /// new entry if none is being timed. Call this whenever the leader's log may have changed.
    pub fn observe_log(&mut self, log: &RaftLog<Log>, now: Nanos) {
        let durable_write = self.timed_write.take_if(|timed_write| timed_write.index <= log.persisted);
        let finished_on_time = durable_write.is_some_and(|write| write.lateness(now).is_none());
        if finished_on_time {
            self.late_ticks = 0;
        }
        let last_index = log.last_index();
        match &mut self.timed_write {
            // The entry is committed but not durable here, so the other voters have committed it alone.
            Some(timed_write) if timed_write.index <= log.committed => {
                timed_write.quorum_latency.get_or_insert(now.saturating_sub(timed_write.began_at));
            }
            None if last_index > self.last_index => {
                self.timed_write =
                    Some(TimedWrite { index: last_index, began_at: now, quorum_latency: None });
            }
            _ => {}
        }
        self.last_index = last_index;
    }

    /// Called on every tick. Returns the timings of the current write once the leader's disk has been too
    /// slow for [`LATE_TICKS`] ticks. It counts ticks instead of time, so that a long pause of the whole
    /// process counts as only one tick.
    pub fn tick(&mut self, now: Nanos) -> Option<LateWrite> {
        let lateness = self.timed_write.as_ref()?.lateness(now)?;
        self.late_ticks += 1;
        (self.late_ticks >= LATE_TICKS).then_some(lateness)
    }
}

impl TimedWrite {
    fn lateness(&self, now: Nanos) -> Option<LateWrite> {
        let pending_for = now.saturating_sub(self.began_at);
        let quorum_latency = self.quorum_latency?;
        let is_late =
            pending_for.0 / LATE_FACTOR >= quorum_latency.0 && pending_for >= quorum_latency + LATE_BY;
        is_late.then_some(LateWrite { pending_for, quorum_latency })
    }
}
