//! A node's durable storage: its identity, its log and its latest snapshot.
//!
//! The log on disk is a journal: it is written while the replica runs, and read only when the process starts.
//! The running replica reads entries from memory ([`crate::log::Log`]), where they are available before they
//! are durable. Compaction bounds the size of both copies.
//!
//! **Invariant:** a failed write or fsync stops the process and is never retried. After a failed fsync, the
//! kernel may have dropped the pages, and reports the error only once (Rebello et al., "Can Applications
//! Recover from fsync Failures?", ATC 2020). The next start does not trust the page cache either: [`journal`]
//! reads from the disk.

pub mod commit_mark;
pub mod data_dir;
pub mod engine;
mod file_system;
pub mod journal;
mod page_cache;
pub mod snapshot_file;

use std::path::PathBuf;

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState};

use crate::fatal::Fatal;

/// Describes where a log begins: the last entry that its snapshot covers, and the last entry that compaction
/// has removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, minicbor::Encode, minicbor::Decode)]
pub struct LogStart {
    /// The index of the last log entry that the snapshot covers, or 0 if there is no snapshot.
    #[n(0)]
    pub snapshot_index: u64,
    /// The term of the log entry at `snapshot_index`.
    #[n(1)]
    pub snapshot_term: u64,
    /// The index of the last compacted entry. It is at most `snapshot_index`, and lower if a tail is kept for
    /// slow followers.
    #[n(2)]
    pub compacted_index: u64,
    /// The term of the log entry at `compacted_index`.
    #[n(3)]
    pub compacted_term: u64,
}

impl LogStart {
    /// Returns the start position of a log that holds no entries, only a snapshot that ends at `index` and
    /// `term`.
    pub fn at(index: u64, term: u64) -> LogStart {
        LogStart { snapshot_index: index, snapshot_term: term, compacted_index: index, compacted_term: term }
    }

    /// The index at which the snapshot ends, if there is a snapshot.
    pub(crate) fn snapshot(&self) -> Option<u64> {
        (self.snapshot_index > 0).then_some(self.snapshot_index)
    }
}

/// One write to the log. Its parts become durable together, in this order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteBatch {
    /// The sequence number of this write. The log writer reports it back when the write is durable.
    pub number: u64,
    /// A snapshot that replaces the whole existing log. It is made durable before the rest of the batch is
    /// written.
    pub install: Option<(LogStart, Bytes)>,
    /// Consecutive entries, which replace all existing entries from the first new index onwards.
    pub entries: Vec<Entry>,
    /// Term, vote and commit index.
    pub hard_state: Option<HardState>,
    /// If set, the log is compacted so that it begins at this position. The snapshot that replaces the
    /// removed entries is already on disk.
    pub compact: Option<LogStart>,
}

impl WriteBatch {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.install.is_none()
            && self.entries.is_empty()
            && self.hard_state.is_none()
            && self.compact.is_none()
    }
}

/// The state that a node reads from its disk at startup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recovered {
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// Where the log begins.
    pub log_start: LogStart,
    /// The log entries after [`LogStart::compacted_index`], consecutive.
    pub entries: Vec<Entry>,
    /// The snapshot's bytes, with a verified checksum. Empty if there is no snapshot.
    pub snapshot: Bytes,
}

impl Recovered {
    /// Whether the node was never part of a cluster.
    pub fn is_fresh(&self) -> bool {
        *self == Recovered::default()
    }
}

impl From<WriteBatch> for Recovered {
    /// Returns the state that a node would read at startup if this batch were the only write on its disk.
    fn from(batch: WriteBatch) -> Recovered {
        let (log_start, snapshot) = batch.install.unwrap_or_default();
        Recovered {
            hard_state: batch.hard_state.unwrap_or_default(),
            log_start,
            entries: batch.entries,
            snapshot,
        }
    }
}

/// The files of the on-disk log before it is opened. They include a marker file that shows whether the log
/// was ever written.
pub trait LogFiles: Send {
    /// The journal, once it is open.
    type Store: LogStore;

    /// Syncs the files and drops them from the page cache, so that later reads return what is really on disk.
    fn sync_and_drop_cache(&self) -> Result<(), Fatal>;

    /// Reads the whole journal and opens it for writing. Called once, before any write.
    fn open(&self) -> Result<(Self::Store, Recovered), Fatal>;

    /// Whether the journal has ever been written to.
    fn has_begun(&self) -> bool;

    /// Durably records that the on-disk log has been written to, so that an empty log is later recognised as
    /// data loss.
    fn begin(&self) -> Result<(), Fatal>;

    /// The journal's path, for error messages.
    fn path(&self) -> PathBuf;
}

/// A durable journal that is open.
pub trait LogStore: Send {
    /// Writes all batches in order, and returns once they are durable. After an error, the store must not be
    /// used again.
    fn write(&mut self, batches: &[WriteBatch]) -> Result<(), Fatal>;

    /// Bytes that the log takes on the disk.
    fn bytes(&self) -> u64;
}
