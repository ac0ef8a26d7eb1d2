//! A simulated disk that loses unsynced writes in a crash.
//!
//! Like the real log writer, it syncs all pending batches at once. A crash keeps a prefix of the unsynced
//! batches, because the real log recovers up to its last complete record. The storage engine's own tests
//! cover damaged bytes.
//!
//! After a failed sync, the page cache keeps showing the lost writes, even to the next process, until the
//! power is cut.
//!
//! A snapshot is written in the background and renamed when complete, so after a crash it is either complete
//! or absent.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

use tollgate_replica::{
    fatal::{Fatal, StorageError},
    storage::{LogStore as _, Recovered, WriteBatch, journal::Journal},
};

use crate::memory_store::MemoryStore;

/// One machine's disk. It outlives the processes.
#[derive(Debug, Default)]
pub struct Disk {
    // The synced data, and the page cache that shows the lost writes after a failed sync.
    durable: MemoryStore,
    // The node's real code for writing the log, on top of `durable`. `None` until the first `load`.
    journal: Option<Journal<MemoryStore>>,
    unsynced: VecDeque<WriteBatch>,
    // The number of batches at the front of `unsynced` that are being synced.
    syncing_count: usize,
    // Snapshots that are being written, by their last entry.
    pending_snapshots: BTreeMap<u64, Vec<u8>>,
    next_sync_fails: bool,
    // Synced data is corrupt. A node must refuse to start, and must not silently truncate the log.
    is_corrupt: bool,
    // The log files are missing. A node must refuse to start.
    is_without_log: bool,
}

impl Disk {
    /// An empty disk.
    pub fn new() -> Disk {
        Disk::default()
    }

    /// Writes a batch durably, before any process runs.
    pub fn prepare(&mut self, batch: WriteBatch) -> Result<(), Fatal> {
        self.durable.write(&[batch])
    }

    /// Recovers the log, as a process does when it starts.
    pub fn load(&mut self) -> Result<Recovered, Fatal> {
        if self.is_corrupt {
            Err(Fatal::BrokenLog("a record in its middle has a wrong checksum".to_owned()))
        } else {
            let (journal, recovered) = Journal::open(self.durable.clone(), None)?;
            self.journal = Some(journal);
            Ok(recovered)
        }
    }

    /// Writes a batch without syncing it.
    pub fn write(&mut self, batch: WriteBatch) {
        self.unsynced.push_back(batch);
    }

    /// Starts to sync the pending batches. Returns `false` if there are none, or if a sync is already
    /// running.
    pub fn begin_sync(&mut self) -> bool {
        if self.syncing_count > 0 || self.unsynced.is_empty() {
            return false;
        }
        self.syncing_count = self.unsynced.len();
        true
    }

    /// Completes the sync. Returns the number of the last durable batch.
    pub fn end_sync(&mut self) -> Result<u64, Fatal> {
        let count = std::mem::take(&mut self.syncing_count);
        let batches: Vec<_> = self.unsynced.drain(..count).collect();
        if std::mem::take(&mut self.next_sync_fails) {
            let lost = batches.into_iter().chain(self.unsynced.drain(..));
            for batch in lost {
                self.durable.write_unsynced(batch);
            }
            self.durable.fail_sync();
            return Err(StorageError::sync("log".as_ref(), io::Error::other("EIO")).into());
        }
        match &mut self.journal {
            Some(journal) => journal.write(&batches)?,
            None => self.durable.write(&batches)?,
        }
        Ok(batches.iter().map(|batch| batch.number).max().unwrap_or_default())
    }

    /// How many batches a crash may lose.
    pub fn unsynced_count(&self) -> usize {
        self.unsynced.len()
    }

    /// Whether a snapshot is being installed that a crash may lose.
    pub fn is_installing(&self) -> bool {
        self.unsynced.iter().any(|batch| batch.install.is_some())
    }

    /// Starts to write a snapshot, which is not visible yet. `sealed` is the content of its file.
    pub fn begin_snapshot(&mut self, index: u64, sealed: Vec<u8>) {
        self.pending_snapshots.insert(index, sealed);
    }

    /// Makes a snapshot durable. The log does not refer to it yet.
    pub fn end_snapshot(&mut self, index: u64) {
        if let Some(sealed) = self.pending_snapshots.remove(&index) {
            self.durable.save_snapshot(index, sealed.into());
        }
    }

    /// Whether a snapshot is being written that a crash may lose.
    pub fn is_writing_snapshot(&self) -> bool {
        !self.pending_snapshots.is_empty()
    }

    /// Loses all but the first `kept` unsynced batches. Also loses the snapshots being written, unless
    /// `keeps_snapshots` is set.
    pub fn crash(&mut self, kept: usize, keeps_snapshots: bool) -> Result<(), Fatal> {
        for (index, sealed) in std::mem::take(&mut self.pending_snapshots) {
            if keeps_snapshots {
                self.durable.save_snapshot(index, sealed.into());
            }
        }
        let kept: Vec<_> = self.unsynced.drain(..).take(kept).collect();
        self.syncing_count = 0;
        self.durable.write(&kept)
    }

    /// Drops the page cache.
    pub fn cut_power(&self) {
        self.durable.cut_power();
    }

    /// Deletes the log files, but keeps the marker that the node has had a log.
    pub fn lose_log(&mut self) {
        self.durable.lose_log();
        self.is_without_log = true;
    }

    /// Whether the log is corrupt or missing, so that the node must refuse to start.
    pub fn is_unrecoverable(&self) -> bool {
        self.is_corrupt || self.is_without_log
    }

    /// Makes the next sync fail.
    pub fn fail_next_sync(&mut self) {
        self.next_sync_fails = true;
    }

    /// Marks the synced data as corrupt, so that `load` fails.
    pub fn corrupt_log(&mut self) {
        self.is_corrupt = true;
    }

    /// Undoes `fail_next_sync`.
    pub fn clear_sync_failure(&mut self) {
        self.next_sync_fails = false;
    }

    /// The store that holds the complete snapshots, and also the log.
    pub fn store(&self) -> &MemoryStore {
        &self.durable
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    const SNAPSHOT_INDEX: u64 = 7;

    fn batch(number: u64) -> WriteBatch {
        let entry = Entry { index: number, term: 1, ..Entry::default() };
        WriteBatch { number, entries: vec![entry], ..WriteBatch::default() }
    }

    fn recovered_entry_count(disk: &mut Disk) -> usize {
        disk.load().unwrap().entries.len()
    }

    #[test]
    fn a_crash_keeps_only_a_prefix_of_the_unsynced_batches() {
        let mut disk = Disk::new();
        disk.write(batch(1));
        assert!(disk.begin_sync());
        disk.write(batch(2));
        disk.write(batch(3));
        assert!(!disk.begin_sync(), "one sync at a time");
        assert_eq!(disk.end_sync().unwrap(), 1);

        // Batch 1 is durable. The crash keeps batch 2, and loses batch 3.
        let kept_batches = 1;
        let keeps_snapshots = false;
        disk.crash(kept_batches, keeps_snapshots).unwrap();
        assert_eq!(recovered_entry_count(&mut disk), 2);
    }

    #[test]
    fn a_snapshot_on_the_simulated_disk_is_readable_only_after_its_write_completes() {
        let mut disk = Disk::new();
        disk.begin_snapshot(SNAPSHOT_INDEX, vec![1, 2]);
        assert!(disk.is_writing_snapshot() && disk.store().snapshot(SNAPSHOT_INDEX).is_none());
        disk.end_snapshot(SNAPSHOT_INDEX);
        assert!(!disk.is_writing_snapshot());

        // A complete snapshot survives a crash.
        let kept_batches = 0;
        let keeps_snapshots = false;
        disk.crash(kept_batches, keeps_snapshots).unwrap();
        assert_eq!(disk.store().snapshot(SNAPSHOT_INDEX).as_deref(), Some(&[1, 2][..]));
    }

    #[test]
    fn a_crash_leaves_a_snapshot_either_complete_or_absent() {
        for keeps_snapshots in [false, true] {
            let mut disk = Disk::new();
            disk.begin_snapshot(SNAPSHOT_INDEX, vec![1, 2]);
            disk.crash(0, keeps_snapshots).unwrap();
            assert_eq!(disk.store().snapshot(SNAPSHOT_INDEX).is_some(), keeps_snapshots);
            // Completing the snapshot after the crash has no effect.
            disk.end_snapshot(SNAPSHOT_INDEX);
            assert_eq!(disk.store().snapshot(SNAPSHOT_INDEX).is_some(), keeps_snapshots);
        }
    }

    #[test]
    fn a_failed_sync_makes_nothing_durable() {
        let mut disk = Disk::new();
        disk.write(batch(1));
        disk.begin_sync();
        disk.write(batch(2));
        disk.fail_next_sync();
        assert!(matches!(disk.end_sync(), Err(Fatal::Storage(_))));
        assert_eq!(disk.store().load().entries.len(), 2, "the page cache must still show the lost writes");
        assert_eq!(recovered_entry_count(&mut disk), 0);
    }

    #[test]
    fn loading_fails_after_the_log_is_lost() {
        let mut disk = Disk::new();
        assert_eq!(recovered_entry_count(&mut disk), 0);
        disk.write(batch(1));
        disk.begin_sync();
        disk.end_sync().unwrap();
        disk.lose_log();
        assert!(disk.is_unrecoverable() && matches!(disk.load(), Err(Fatal::LostLog { .. })));
    }

    #[test]
    fn loading_fails_if_synced_data_is_corrupt() {
        let mut disk = Disk::new();
        disk.corrupt_log();
        assert!(matches!(disk.load(), Err(Fatal::BrokenLog(_))));
    }
}
