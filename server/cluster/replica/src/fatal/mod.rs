//! Fatal errors: the process stops, and the message says why and what to do.

mod data_dir;
mod storage;

use std::{io, path::PathBuf};

pub use self::{
    data_dir::{DataDirError, LockHolder},
    storage::StorageError,
};
use crate::members::NodeId;

/// An error that stops the process.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The system has failed an operation on the log or a snapshot. It is never retried: see
    /// [`crate::storage`].
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A thread cannot be started.
    #[error("the system refuses to start a thread: {0}")]
    NoThread(io::Error),
    /// The contents of the log cannot be read.
    #[error("the log in {path} cannot be read: {reason}; if it cannot be restored, remove this member and add it under a new id", path = path.display())]
    LogRead {
        /// The log's directory.
        path: PathBuf,
        /// Why the log cannot be read.
        reason: String,
    },
    /// The log is empty, although this node has written entries to it before.
    #[error("the log in {path} is gone, including entries that this node acknowledged: remove this member and add it under a new id with an empty data_dir", path = path.display())]
    LostLog {
        /// The log's directory.
        path: PathBuf,
    },
    /// The data directory cannot be written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The log is readable but inconsistent.
    #[error(
        "the log of this node is damaged: {0}; if it cannot be restored, remove this member and add it under a new id"
    )]
    BrokenLog(String),
    /// The snapshot is readable but cannot be decoded.
    #[error(
        "the snapshot of this node at entry {index} cannot be decoded: {reason}; if a newer version wrote it, run that version; otherwise remove this member and add it under a new id"
    )]
    BrokenSnapshot {
        /// The index of the last log entry that the snapshot should cover.
        index: u64,
        /// The decoding error.
        reason: String,
    },
    /// A snapshot is missing or damaged.
    #[error("snapshot {path} is damaged: {reason}; if it cannot be restored, remove this member and add it under a new id", path = path.display())]
    SnapshotRead {
        /// The snapshot file.
        path: PathBuf,
        /// Why the snapshot cannot be read.
        reason: String,
    },
    /// A committed log entry cannot be decoded: a newer version wrote it.
    #[error(
        "log entry {index} cannot be decoded ({reason}): a newer version of Tollgate wrote it; upgrade this node"
    )]
    UnknownEntry {
        /// The index of the log entry.
        index: u64,
        /// The decoding error.
        reason: String,
    },
    /// The state of this node differs from the leader's.
    #[error(
        "the state of this node differs from that of leader {leader} at log entry {index} (digest {ours:016x}, not {theirs:016x}), so it stops to avoid exceeding a limit. Remove this member and add it under a new id, with join = true and an empty data_dir. One known cause is adding a node whose configuration lists members. Another is creating a new cluster with different member lists: in that case, make the lists identical and start all nodes with empty data directories. If neither applies, report this as a bug"
    )]
    Diverged {
        /// The leader, whose state is authoritative.
        leader: NodeId,
        /// The index of the log entry at which the digests differ.
        index: u64,
        /// This node's digest.
        ours: u64,
        /// The leader's digest.
        theirs: u64,
    },
    /// The disk lost entries that this node had acknowledged.
    #[error(
        "the log of this node ends at entry {last}, but it acknowledged entry {acknowledged} to leader {leader}: its disk has lost entries; remove this member and add it under a new id"
    )]
    LostEntries {
        /// The index of the last entry in this node's log.
        last: u64,
        /// The highest index that this node acknowledged to the leader.
        acknowledged: u64,
        /// The leader that received the acknowledgement.
        leader: NodeId,
    },
    /// This node was removed from the cluster.
    #[error(
        "this node was removed from the cluster; you can delete its data directory, and you cannot reuse its id {0}"
    )]
    Removed(NodeId),
    /// The Raft library returned an unexpected error.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    /// The log writer thread has exited.
    #[error(
        "the thread that writes the log has ended unexpectedly; report this as a bug, and start the node again"
    )]
    LogWriterGone,
}
