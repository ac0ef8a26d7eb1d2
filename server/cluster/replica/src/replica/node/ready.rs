//! Processes Raft's `Ready`, and decides when each of its messages may be sent.
//!
//! A leader's messages are sent immediately, so that followers write in parallel with the leader (Ongaro's
//! dissertation, 10.2.1). The messages of any other node make promises about its own disk, and are sent only
//! when all earlier writes are durable.
//!
//! A `Ready` is a numbered batch of the raft crate's output: messages to send, entries to write, and
//! committed entries to apply.

use std::collections::VecDeque;

use raft::{
    ReadState, Ready,
    eraftpb::{Message, MessageType},
};
use tollgate_runtime::clock::ClockReading;

use super::{ReplicaState, sync_time::SyncTimer};
use crate::{fatal::Fatal, replica::Effect, storage::WriteBatch};

/// Writes that are not durable yet, and the messages that wait for them.
#[derive(Default)]
pub struct Writes {
    pending: VecDeque<PendingReady>,
    /// How many ticks the last finished write took.
    last_write_ticks: u64,
    pub(super) sync_timer: SyncTimer,
    // The log's new start after a compaction, to be written to disk with the next batch.
    pub compact: Option<crate::storage::LogStart>,
}

struct PendingReady {
    number: u64,
    // Whether this Raft `Ready` needs a disk write. If it does not, it is still queued, so that its messages
    // stay in order.
    needs_write: bool,
    began_at_tick: u64,
    messages: Vec<Message>,
}

impl Writes {
    /// How many writes are not durable yet.
    pub fn pending_count(&self) -> usize {
        self.pending.iter().filter(|pending| pending.needs_write).count()
    }

    /// Whether any log write, or any message that depends on such a write, is still waiting for the disk.
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// How many ticks the last write took, or the oldest pending write has taken so far if that is longer.
    pub fn latency_ticks(&self, tick: u64) -> u64 {
        let pending_for = self.pending.front().map_or(0, |oldest| tick - oldest.began_at_tick);
        pending_for.max(self.last_write_ticks)
    }

    /// Removes and returns the oldest pending `Ready`, if its write is durable or it had no write.
    fn pop_done(&mut self, persisted: Option<u64>) -> Option<PendingReady> {
        let oldest = self.pending.front()?;
        let is_durable = persisted.is_some_and(|persisted| oldest.number <= persisted);
        if oldest.needs_write && !is_durable {
            return None;
        }
        self.pending.pop_front()
    }
}

impl<C> ReplicaState<C> {
    /// Processes Raft's next `Ready`. Committed entries are only queued here, and are applied after the
    /// messages and writes have been started.
    ///
    /// Returns Raft's read states. Each confirms that this node was still the leader for a round of pending
    /// reads.
    pub fn process_ready(&mut self, now: ClockReading) -> Result<Vec<ReadState>, Fatal> {
        let mut ready = self.raw.ready();
        // If a seed is configured, replace the random election timeout that Raft may have drawn.
        self.seed_election_timeout();
        self.send(ready.take_messages());
        let read_states = ready.take_read_states();
        let committed = ready.take_committed_entries();
        if self.committed.is_empty() {
            // Reuse the allocation instead of copying the entries.
            self.committed = committed.into();
        } else {
            self.committed.extend(committed);
        }
        let messages_after_write = ready.take_persisted_messages();
        let batch = self.build_write_batch(&mut ready, now)?;
        // From here on Raft reads the entries from the log in memory. They need not be on the disk yet.
        self.raw.advance_append_async(ready);
        self.start_write(batch, messages_after_write);
        Ok(read_states)
    }

    /// Returns the part of the `Ready` that must become durable. A change of only the commit index is not
    /// written, because Raft learns it again after a restart.
    fn build_write_batch(&mut self, ready: &mut Ready, now: ClockReading) -> Result<WriteBatch, Fatal> {
        let mut batch = WriteBatch { number: ready.number(), ..WriteBatch::default() };
        if !ready.snapshot().is_empty() {
            // No entries can be waiting to be applied: all committed entries were applied before the
            // snapshot's message was passed to Raft.
            debug_assert!(
                self.committed.is_empty(),
                "a snapshot does not come with entries to be applied before it"
            );
            batch.install = Some(self.install_snapshot(ready.number(), now)?);
        }
        batch.entries = ready.take_entries();
        self.raw.mut_store().append(batch.entries.clone());
        let arrived_at = now.boot;
        self.arrivals.record(&batch.entries, arrived_at);
        if ready.must_sync() {
            batch.hard_state = Some(ready.hs().cloned().unwrap_or_else(|| self.raw.raft.hard_state()));
            batch.compact = self.writes.compact.take();
        }
        Ok(batch)
    }

    /// Requests the write of `batch`, and holds `messages` back until it and all earlier writes are durable.
    /// Does not block.
    fn start_write(&mut self, batch: WriteBatch, messages: Vec<Message>) {
        let number = batch.number;
        let needs_write = !batch.is_empty();
        self.writes.pending.push_back(PendingReady {
            number,
            needs_write,
            began_at_tick: self.ticks,
            messages,
        });
        if needs_write {
            self.writes.sync_timer.begin(self.ticks);
            self.effects.push(Effect::Write(Box::new(batch)));
        }
        // No write has become durable, but this `Ready` finishes at once if it needs no write and no earlier
        // write is pending.
        self.finish_writes(None);
    }

    /// Sends the messages that waited for the writes up to the number `persisted`, and tells Raft that those
    /// writes are durable.
    pub fn finish_writes(&mut self, persisted: Option<u64>) {
        let mut last = None;
        while let Some(done) = self.writes.pop_done(persisted) {
            last = Some(done.number);
            if done.needs_write {
                self.writes.last_write_ticks = self.ticks - done.began_at_tick;
                self.writes.sync_timer.end(self.ticks);
            }
            self.send(done.messages);
        }
        if let Some(number) = last {
            if self.writes.has_pending() {
                self.writes.sync_timer.begin(self.ticks);
            }
            self.raw.on_persist_ready(number);
            // Raft may count a snapshot as applied only once it is durable.
            if let Some(index) = self.snapshots.finish_installing(number) {
                self.raw.advance_apply_to(index);
            }
        }
    }

    /// Writes a pending log compaction to disk if no other write is in progress. A compaction is normally
    /// written with the next entry, but an idle cluster's log should shrink too.
    pub fn write_compaction(&mut self) {
        if !self.writes.has_pending()
            && let Some(log_start) = self.writes.compact.take()
        {
            let hard_state = Some(self.raw.raft.hard_state());
            // Raft does not wait for this write, so it needs no number.
            let batch = WriteBatch { compact: Some(log_start), hard_state, ..WriteBatch::default() };
            self.effects.push(Effect::Write(Box::new(batch)));
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages.into_iter().map(Box::new) {
            let effect = match message.get_msg_type() {
                MessageType::MsgSnapshot => {
                    self.record_snapshot_sent(message.to);
                    let index = message.get_snapshot().get_metadata().index;
                    Effect::SendSnapshot { message, index }
                }
                _ => Effect::Send(message),
            };
            self.effects.push(effect);
        }
    }
}
