//! An in-memory log store that fails like a real disk. A power cut loses unsynced writes. After a failed
//! sync, the page cache shows writes that never reached the disk.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::eraftpb::{Entry, HardState};
use tollgate_replica::{
    fatal::Fatal,
    storage::{LogFiles, LogStart, LogStore, Recovered, WriteBatch},
};

/// A simulated disk. Clones are the same disk: it outlives the simulated process that writes it.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    disk: Arc<Mutex<Disk>>,
}

#[derive(Clone, Debug, Default)]
struct Disk {
    synced: Contents,
    // `None` unless a sync has failed. The kernel keeps the unwritten pages and marks them clean.
    cache_after_failed_sync: Option<Contents>,
    // In the order in which they were written since the last sync.
    unsynced: Vec<WriteBatch>,
    // The marker that the node has had a log, which tells a lost log from a new node.
    has_begun: bool,
}

#[derive(Clone, Debug, Default)]
struct Contents {
    hard_state: HardState,
    // The index of the current snapshot, and how far the log is compacted.
    log_start: LogStart,
    entries: BTreeMap<u64, Entry>,
    snapshots: BTreeMap<u64, Bytes>,
}

impl MemoryStore {
    /// An empty disk.
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }

    /// Queues a batch. Reads do not see it, and a crash may lose it, until [`MemoryStore::sync`].
    pub fn write_unsynced(&self, batch: WriteBatch) {
        self.disk.lock().unsynced.push(batch);
    }

    /// Applies the queued batches. They are durable, unless an earlier sync has failed.
    pub fn sync(&self) {
        let mut disk = self.disk.lock();
        for batch in std::mem::take(&mut disk.unsynced) {
            disk.visible_mut().write(&batch);
        }
    }

    /// Fails a sync. The unsynced writes stay visible in the page cache, but never reach the disk.
    pub fn fail_sync(&self) {
        let mut disk = self.disk.lock();
        let mut visible = disk.visible().clone();
        for batch in &std::mem::take(&mut disk.unsynced) {
            visible.write(batch);
        }
        disk.cache_after_failed_sync = Some(visible);
    }

    /// Simulates a power failure, which loses all but the first `kept` unsynced batches.
    pub fn crash(&self, kept: usize) {
        self.disk.lock().unsynced.truncate(kept);
        self.sync();
        self.cut_power();
    }

    /// Drops the page cache that a failed sync has left. Unlike [`MemoryStore::crash`], it leaves the queued
    /// batches alone.
    pub fn cut_power(&self) {
        self.disk.lock().cache_after_failed_sync = None;
    }

    /// Deletes the log, but keeps the marker that the node has had a log.
    pub fn lose_log(&self) {
        let mut disk = self.disk.lock();
        *disk = Disk { has_begun: disk.has_begun, ..Disk::default() };
    }

    /// Stores a snapshot file, durably, as the background writer does. The log does not know it yet.
    pub fn save_snapshot(&self, index: u64, bytes: Bytes) {
        self.disk.lock().visible_mut().snapshots.insert(index, bytes);
    }

    /// The snapshot file of that index, if it is still there.
    pub fn snapshot(&self, index: u64) -> Option<Bytes> {
        self.disk.lock().visible().snapshots.get(&index).cloned()
    }

    /// Returns the contents that a process would read now.
    pub fn load(&self) -> Recovered {
        let disk = self.disk.lock();
        let Contents { hard_state, log_start, entries, snapshots } = disk.visible();
        Recovered {
            hard_state: hard_state.clone(),
            log_start: *log_start,
            entries: entries.values().cloned().collect(),
            snapshot: snapshots.get(&log_start.snapshot_index).cloned().unwrap_or_default(),
        }
    }
}

impl Disk {
    fn visible(&self) -> &Contents {
        self.cache_after_failed_sync.as_ref().unwrap_or(&self.synced)
    }

    /// The contents that writes change. A failed sync leaves a hole in the log, so a power cut loses all
    /// later writes too.
    fn visible_mut(&mut self) -> &mut Contents {
        self.cache_after_failed_sync.as_mut().unwrap_or(&mut self.synced)
    }
}

impl LogFiles for MemoryStore {
    type Store = MemoryStore;

    fn sync_and_drop_cache(&self) -> Result<(), Fatal> {
        self.cut_power();
        Ok(())
    }

    fn open(&self) -> Result<(MemoryStore, Recovered), Fatal> {
        Ok((self.clone(), self.load()))
    }

    fn has_begun(&self) -> bool {
        self.disk.lock().has_begun
    }

    fn begin(&self) -> Result<(), Fatal> {
        self.disk.lock().has_begun = true;
        Ok(())
    }

    fn path(&self) -> PathBuf {
        "memory".into()
    }
}

impl LogStore for MemoryStore {
    fn write(&mut self, batches: &[WriteBatch]) -> Result<(), Fatal> {
        for batch in batches {
            self.write_unsynced(batch.clone());
        }
        self.sync();
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.disk.lock().visible().entries.values().map(|e| e.data.len() as u64).sum()
    }
}

impl Contents {
    fn write(&mut self, batch: &WriteBatch) {
        if let Some((log_start, bytes)) = &batch.install {
            self.snapshots.insert(log_start.snapshot_index, bytes.clone());
            self.entries.clear();
            self.set_log_start(*log_start);
        }
        if let Some(first) = batch.entries.first() {
            // The new entries replace all entries from their first index on.
            self.entries.split_off(&first.index);
            self.entries.extend(batch.entries.iter().map(|e| (e.index, e.clone())));
        }
        if let Some(hard_state) = &batch.hard_state {
            self.hard_state = hard_state.clone();
        }
        if let Some(log_start) = batch.compact {
            self.entries = self.entries.split_off(&(log_start.compacted_index + 1));
            self.set_log_start(log_start);
        }
    }

    fn set_log_start(&mut self, log_start: LogStart) {
        self.log_start = log_start;
        self.snapshots.retain(|index, _| *index >= log_start.snapshot_index);
    }
}
