//! Why the record of an OAuth grant could not be read, locked or saved.

use std::{io, path::PathBuf};

/// A failure of the place that keeps the grants. Its message is for the operator, and never quotes a token.
#[derive(Debug, thiserror::Error)]
pub enum VaultError {
    /// Callers get this message, so it leaves out the cause, which may name hosts and users of the database.
    #[error("the store does not work; the proxy's log says why")]
    StoreDown,
    /// A retry may succeed, as when another refresh has the lock.
    #[error("{0}")]
    Busy(String),
    /// The grant's row cannot be parsed.
    #[error("its record in the store is from a newer version")]
    DamagedRow,
    /// The grant's file cannot be parsed.
    #[error("{0}: is damaged or from a newer version; configure a new refresh token")]
    DamagedFile(PathBuf),
    /// This file says that the grant is in a store that the proxy does not use.
    #[error(
        "the grant has moved to a store in PostgreSQL; start this proxy with that --store, or delete {0} if that store is gone"
    )]
    Moved(PathBuf),
    /// The state directory cannot be created or written.
    #[error("--state-dir {0}: cannot store refresh tokens: {1}")]
    UnusableDirectory(PathBuf, io::Error),
    /// Any other failure of a file or directory.
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
}

/// For callers that only show the error.
impl From<VaultError> for String {
    fn from(error: VaultError) -> String {
        error.to_string()
    }
}
