//! Errors that stop a node.

use std::io;

use tokio::task::JoinError;
use tollgate_net::tls::TlsError;
use tollgate_replica::{
    fatal::{DataDirError, Fatal},
    handshake::Expelled,
};
use tollgate_vendors::preset::PresetFileError;

use super::bind::BindError;

/// Why a node cannot start or must stop. The message tells the operator what to do.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A configured preset file is unreadable or invalid.
    #[error("presets: {0}")]
    Preset(#[from] PresetFileError),
    /// A port cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A port's certificate, key or CA file is unusable.
    #[error("tls.{port}: {error}")]
    Tls {
        /// The port whose files are unusable.
        port: &'static str,
        /// The problem with the files.
        error: TlsError,
    },
    /// The trace collector's settings are invalid.
    #[error("traces.{0}")]
    Traces(String),
    /// The administrator's token file is unreadable or invalid.
    #[error("access.administrator_token_file: {0}")]
    Administrator(String),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The replica hit a fatal error.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// The other nodes report that this node does not belong to the cluster.
    #[error(transparent)]
    Expelled(#[from] Expelled),
    /// This node runs as a single-node cluster, but one of its configured peers belongs to another cluster.
    /// The node must stop, because two clusters would each grant the full limits. After a restart, it grants
    /// no permits while the other cluster exists.
    #[error("another cluster runs at {0}")]
    SecondCluster(String),
    /// The replica's task ended unexpectedly.
    #[error("the replica stopped unexpectedly: {0}")]
    ReplicaGone(String),
    /// A system call failed unexpectedly.
    #[error("a system call failed: {0}")]
    System(#[from] io::Error),
}

/// Converts the result of a replica task that ended without being asked to. Even a successful result is then
/// an error.
pub(super) fn unexpected_exit_error(ended: Result<Result<(), Fatal>, JoinError>) -> ServerError {
    match ended {
        Ok(Err(fatal)) => fatal.into(),
        Ok(Ok(())) => ServerError::ReplicaGone("its task returned".to_owned()),
        Err(join_error) => ServerError::ReplicaGone(join_error.to_string()),
    }
}
