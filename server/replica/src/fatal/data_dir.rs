//! Why a data directory cannot be used.

use std::{io, path::PathBuf};

use crate::members::NodeId;

/// Why a directory cannot be used. Each says what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// It cannot be created, read or written.
    #[error("data_dir {path}: {source}; choose a directory that this user can write", path = path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// Another process uses it.
    #[error("data_dir {path} is in use by another process: stop that one, or choose another data_dir", path = path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// It belongs to a node of another cluster.
    #[error("data_dir {path} belongs to cluster {found:?}, not to {expected:?}: correct the cluster name, or choose another data_dir", path = path.display())]
    ForeignCluster {
        /// The directory.
        path: PathBuf,
        /// The owner that the directory records.
        found: String,
        /// The owner that the configuration names.
        expected: String,
    },
    /// It belongs to another node.
    #[error("data_dir {path} belongs to node {found}, not to node {expected}: correct the node id, or choose another data_dir", path = path.display())]
    ForeignNode {
        /// The directory.
        path: PathBuf,
        /// The owner that the directory records.
        found: NodeId,
        /// The owner that the configuration names.
        expected: NodeId,
    },
    /// A newer version of Tollgate wrote it.
    #[error("data_dir {path} has format {found}, but this version supports only formats up to {known}: run the newer version", path = path.display())]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// The newest that this version knows.
        known: u32,
    },
    /// It holds files, but no identity file.
    #[error("data_dir {path} is not empty and has no {identity}: it is not a Tollgate data directory; choose another one", path = path.display())]
    NotOurs {
        /// The directory.
        path: PathBuf,
        /// The name of that file.
        identity: &'static str,
    },
    /// The identity file cannot be parsed.
    #[error("{path} is damaged: {reason}; restore it, or remove this member and add it under a new id", path = path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}
