//! What a request knows of its connection.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use http::Extensions;
use tollgate_limiter::TokenId;

use super::Holder;
use crate::tls::Opening;

/// The client at the other side of a connection. Each request has it among its extensions.
#[derive(Clone, Debug)]
pub struct OtherSide {
    pub(super) address: SocketAddr,
    pub(super) opening: Arc<OnceLock<Opening>>,
    pub(super) holder: Arc<Holder>,
}

impl OtherSide {
    /// That of a request; none if the request was made within this process.
    pub fn of(extensions: &Extensions) -> Option<&OtherSide> {
        extensions.get()
    }

    /// Its address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether the connection is open to the bearer of a token. It is not if the token has too many others.
    pub fn admits(&self, token: TokenId) -> bool {
        self.holder.admits(token)
    }

    /// The DNS names of the certificate that it has shown, which is valid and of an authority of the port; none if it has shown none.
    pub fn certificate_names(&self) -> &[String] {
        match self.opening.get() {
            Some(Opening::Certificate(names)) => names,
            _ => &[],
        }
    }

    /// Whether it speaks plain text to a port that requires TLS: then it must not be served.
    pub fn lacks_tls(&self) -> bool {
        matches!(self.opening.get(), Some(Opening::LacksTls))
    }
}
