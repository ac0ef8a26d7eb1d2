//! The reasons why a forwarder cannot start.

use std::{env, io};

use tollgate_net::BoxError;
use tollgate_vendors::route::TENANT;

/// An error before the program starts.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The forwarder cannot open its port.
    #[error("cannot listen on loopback: {0}")]
    Listen(io::Error),
    /// The certificate authority or the TLS client cannot be created.
    #[error("cannot set up TLS: {0}")]
    Tls(BoxError),
    /// The files for the program cannot be written.
    #[error("cannot write certificates to {directory}: {0}; set TMPDIR to a writable directory", directory = env::temp_dir().display())]
    Files(io::Error),
    /// The resource serves many customers, but the host in this `RESOURCE=HOST` argument lacks the `{tenant}`
    /// placeholder.
    #[error("{0}: the host must begin with {TENANT}")]
    MissingTenant(String),
    /// The host in this `RESOURCE=HOST` argument has the `{tenant}` placeholder, but the resource serves only
    /// one account.
    #[error("{0}: the host must not begin with {TENANT}")]
    UnexpectedTenant(String),
    /// Two resources have the same origin.
    #[error(
        "{first} and {second} are both at {origin}, and a call does not show which it is for: name only one"
    )]
    SharedOrigin {
        /// The resource that was named first.
        first: String,
        /// The other resource.
        second: String,
        /// Their origin.
        origin: String,
    },
}
