//! The connection details that a request carries.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use http::Extensions;
use tokio::sync::SetOnce;
use tollgate_model::TokenId;

use super::TokenSlot;
use crate::tls::TlsStatus;

/// The remote end of a connection. It is stored in the extensions of each request.
#[derive(Clone, Debug)]
pub struct RemotePeer {
    pub(super) address: SocketAddr,
    /// Whether the client uses TLS, and its certificate. Set during the connection's first read.
    pub(super) tls_status: Arc<OnceLock<TlsStatus>>,
    /// Records which access token the connection counts against.
    pub(super) token_slot: Arc<TokenSlot>,
    /// Set when a service asks to close the connection.
    pub(super) disconnection: Arc<SetOnce<()>>,
}

impl RemotePeer {
    /// Returns the client of a request, or `None` if the request was made within this process.
    pub fn of(extensions: &Extensions) -> Option<&RemotePeer> {
        extensions.get()
    }

    /// The client's socket address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns whether the connection may be used. The first call counts the connection against the access
    /// token `token`. If that token has too many connections, this also marks the connection to be closed.
    pub fn admits(&self, token: TokenId) -> bool {
        self.token_slot.admits(token)
    }

    /// Closes the connection at once, which cancels its open calls. Returns `false` if that was asked before.
    pub fn disconnect(&self) -> bool {
        self.disconnection.set(()).is_ok()
    }

    /// Waits for [`RemotePeer::disconnect`].
    pub(crate) async fn disconnected(&self) {
        self.disconnection.wait().await;
    }

    /// The DNS names of the client's certificate, which is valid and signed by one of the port's authorities.
    /// Empty if the client presented none.
    pub fn certificate_names(&self) -> &[String] {
        match self.tls_status.get() {
            Some(TlsStatus::Certificate(names)) => names,
            _ => &[],
        }
    }

    /// Whether the connection has TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.tls_status.get(), Some(TlsStatus::Certificate(_) | TlsStatus::Encrypted))
    }

    /// Whether the client sent plain text to a port that requires TLS. Such a client must not be served.
    pub fn lacks_tls(&self) -> bool {
        matches!(self.tls_status.get(), Some(TlsStatus::LacksTls))
    }
}
