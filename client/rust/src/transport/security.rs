//! How a client knows the nodes, and they know it: TLS and tokens.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tonic::{
    Request,
    codegen::StdError,
    metadata::{Ascii, MetadataValue},
    transport::{Certificate, ClientTlsConfig, Endpoint, Identity},
};

use crate::error::Error;

/// A token file is read again after this time, because tokens are replaced while programs run.
const TOKEN_READ_EVERY: Duration = Duration::from_secs(5);

/// What a client shows, and expects to be shown.
#[derive(Default)]
pub(crate) struct Security {
    /// Of the nodes' certificates (PEM). None: those of the system.
    pub(crate) authorities: Option<Vec<u8>>,
    /// A certificate and its private key (PEM).
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
    pub(crate) token: Token,
    /// Made when it is first needed: reading the system's authorities takes time.
    tls_for_http1: OnceLock<Arc<ClientConfig>>,
}

/// What the cluster knows the client by.
#[derive(Default)]
pub(crate) enum Token {
    #[default]
    None,
    Given(String),
    File {
        path: PathBuf,
        /// What it had, and when.
        read: Mutex<Option<(Instant, String)>>,
    },
}

impl Token {
    /// It is read when it is first needed, and again while the client is used.
    pub(crate) fn in_file(path: &Path) -> Token {
        Token::File { path: path.to_owned(), read: Mutex::default() }
    }
}

impl Security {
    /// Whether nodes speak TLS of which nothing else is said.
    pub(crate) fn expects_tls(&self) -> bool {
        self.authorities.is_some() || self.identity.is_some()
    }

    /// The endpoint, to be reached over TLS.
    pub(crate) fn encrypt(&self, endpoint: Endpoint) -> Result<Endpoint, Error> {
        let tls = match &self.authorities {
            Some(pem) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)),
            None => ClientTlsConfig::new().with_native_roots(),
        };
        let tls = match &self.identity {
            Some((certificate, key)) => tls.identity(Identity::from_pem(certificate, key)),
            None => tls,
        };
        endpoint.tls_config(tls).map_err(|error| {
            let cause =
                std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            Error::invalid("certificates", format!("they cannot be used: {cause}"))
        })
    }

    /// The same certificates for HTTP/1.1.
    #[allow(
        deprecated,
        reason = "tonic uses ring for HTTP/2, and both versions are to accept the same nodes"
    )]
    pub(crate) fn tls_for_http1(&self) -> Result<Arc<ClientConfig>, StdError> {
        if let Some(config) = self.tls_for_http1.get() {
            return Ok(config.clone());
        }
        let certificates = |pem| CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.authorities {
            Some(pem) => certificates(pem)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        let provider =
            CryptoProvider::get_default().cloned().unwrap_or_else(|| ring::default_provider().into());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = builder.with_root_certificates(roots);
        let mut config = match &self.identity {
            Some((chain, key)) => {
                builder.with_client_auth_cert(certificates(chain)?, PrivateKeyDer::from_pem_slice(key)?)?
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(self.tls_for_http1.get_or_init(|| Arc::new(config)).clone())
    }

    /// What cannot be read or sent would be left out, and nodes would miss it without saying why.
    pub(crate) fn check_token(&self) -> Result<(), Error> {
        if let Token::File { path, .. } = &self.token {
            let refused = |error| Error::invalid("token_file", format!("{}: {error}", path.display()));
            fs::read(path).map_err(refused)?;
        }
        match self.token().map(MetadataValue::<Ascii>::try_from) {
            Some(Err(_)) => Err(Error::invalid("token", "it cannot be sent: a token is one line")),
            _ => Ok(()),
        }
    }

    /// Says who asks.
    pub(crate) fn sign<T>(&self, request: &mut Request<T>) {
        if let Some(token) = self.token()
            && let Ok(mut value) = MetadataValue::<Ascii>::try_from(format!("Bearer {token}"))
        {
            // Logs of HTTP/2 do not show it then.
            value.set_sensitive(true);
            request.metadata_mut().insert("authorization", value);
        }
    }

    fn token(&self) -> Option<String> {
        let (path, read) = match &self.token {
            Token::None => return None,
            Token::Given(token) => return Some(token.trim().to_owned()),
            Token::File { path, read } => (path, read),
        };
        let mut read = read.lock();
        if read.as_ref().is_none_or(|(at, _)| at.elapsed() > TOKEN_READ_EVERY) {
            match fs::read_to_string(path) {
                Ok(token) => *read = Some((Instant::now(), token.trim().to_owned())),
                // While it is replaced it may be missing; the last one goes on.
                Err(error) => tracing::warn!(path = %path.display(), %error, "the token cannot be read"),
            }
        }
        read.as_ref().map(|(_, token)| token.clone())
    }
}
