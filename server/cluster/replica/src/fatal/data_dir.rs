//! Errors that make a data directory unusable.

use std::{fmt, path::PathBuf};

use super::StorageError;
use crate::members::NodeId;

/// The reason why a data directory cannot be used. Each message tells the operator what to do.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The directory or one of its files cannot be created, read or written.
    #[error("data_dir: {0}")]
    Io(#[from] StorageError),
    /// Another process has locked the directory.
    #[error("data_dir {path} is in use by {holder}: stop that process, or choose another data_dir", path = path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process that has the lock.
        holder: LockHolder,
    },
    /// The directory belongs to a node of another cluster.
    #[error("data_dir {path} belongs to cluster {found:?}, not to {expected:?}: correct the cluster name, or choose another data_dir", path = path.display())]
    ForeignCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster name stored in the directory.
        found: String,
        /// The cluster name in the configuration.
        expected: String,
    },
    /// The directory belongs to another node.
    #[error("data_dir {path} belongs to node {found}, not to node {expected}: correct the node id, or choose another data_dir", path = path.display())]
    ForeignNode {
        /// The directory.
        path: PathBuf,
        /// The node id stored in the directory.
        found: NodeId,
        /// The node id in the configuration.
        expected: NodeId,
    },
    /// A newer version of Tollgate wrote the directory.
    #[error("data_dir {path} has format {found}, but this version supports only formats up to {known}: run the newer version", path = path.display())]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// The directory's format version.
        found: u32,
        /// The newest format version that this binary supports.
        known: u32,
    },
    /// The directory contains files, but no identity file.
    #[error("data_dir {path} is not empty and has no {identity}: it is not a Tollgate data directory; choose another one", path = path.display())]
    NotOurs {
        /// The directory.
        path: PathBuf,
        /// The name of the missing identity file.
        identity: &'static str,
    },
    /// The identity file cannot be parsed.
    #[error("{path} is damaged: {reason}; restore it, or remove this member and add it under a new id", path = path.display())]
    Damaged {
        /// The identity file.
        path: PathBuf,
        /// The parse error.
        reason: String,
    },
}

/// The process that has locked a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// Its process id. Releases before 0.7.0 do not record it.
    pub pid: Option<u32>,
}

impl fmt::Display for LockHolder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pid {
            Some(pid) => write!(formatter, "another process (PID {pid})"),
            None => formatter.write_str("another process"),
        }
    }
}
