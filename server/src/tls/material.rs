//! The certificate, key and authorities of a port, as its files have them at one moment.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio_rustls::rustls::{
    RootCertStore, ServerConfig,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use tollgate_limiter::WallTime;
use tollgate_replica::members::NodeId;
use x509_parser::parse_x509_certificate;

use super::{
    peer::{OnlyNodes, dns_names, name_of, name_of_any},
    settings::{ClientCertificates, PortTls},
};

/// Protocols that a client can choose: without a choice, the first bytes tell.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Why files cannot be used. Names the file, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}", file.display())]
pub struct TlsError {
    file: PathBuf,
    problem: String,
}

impl TlsError {
    pub(super) fn new(file: &Path, problem: impl ToString) -> TlsError {
        TlsError { file: file.to_owned(), problem: problem.to_string() }
    }
}

/// The callers that may connect to a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Clients, as the settings of the port say.
    Clients,
    /// The nodes of this cluster alone.
    Nodes {
        /// The cluster's name.
        cluster: String,
        /// This node, if its id is fixed.
        node: Option<NodeId>,
    },
}

/// The bytes of the files of a port.
#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    /// The certificate, and those between it and the authority.
    pub certificate: Vec<u8>,
    /// Its private key.
    pub key: Vec<u8>,
    /// The authorities of the other side.
    pub authorities: Option<Vec<u8>>,
}

impl Files {
    /// Reads them.
    pub fn read(settings: &PortTls) -> Result<Files, TlsError> {
        let read = |file: &PathBuf| {
            fs::read(file)
                .map(tollgate_definitions::text::to_utf8)
                .map_err(|error| TlsError::new(file, error))
        };
        Ok(Files {
            certificate: read(&settings.certificate)?,
            key: read(&settings.key)?,
            authorities: settings.authorities.as_ref().map(read).transpose()?,
        })
    }
}

/// What the files come to.
pub struct Material {
    /// For the connections to this port.
    pub server: Arc<ServerConfig>,
    /// For the connections of this node to others, which read it themselves.
    pub files: Files,
    /// When the first certificate of the chain ends.
    pub ends_at: WallTime,
}

impl Material {
    /// Checks the files, and that they belong together.
    pub fn new(settings: &PortTls, callers: &Callers, files: Files) -> Result<Material, TlsError> {
        let chain = certificates(&settings.certificate, &files.certificate)?;
        let ends_at = ends_at(&settings.certificate, &chain)?;
        if let Callers::Nodes { cluster, node } = callers {
            check_name(&settings.certificate, &chain[0], cluster, *node)?;
        }
        let key = PrivateKeyDer::from_pem_slice(&files.key).map_err(|error| {
            TlsError::new(&settings.key, format!("has no readable private key in PEM: {error}"))
        })?;
        let verifier = verifier(settings, callers, files.authorities.as_deref())?;
        let shows_certificates = verifier.offer_client_auth();
        let builder = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::new(&settings.certificate, error))?;
        let certified = builder.with_client_cert_verifier(verifier).with_single_cert(chain, key);
        let mut server = certified.map_err(|error| {
            let problem =
                format!("does not match the certificate {}: {error}", settings.certificate.display());
            TlsError::new(&settings.key, problem)
        })?;
        server.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
        if shows_certificates {
            // A resumed session is not checked again, and its certificate may have ended since.
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
        }
        Ok(Material { server: Arc::new(server), files, ends_at })
    }
}

fn certificates(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match read {
        Ok(chain) if chain.is_empty() => Err(TlsError::new(file, "has no certificate in PEM")),
        Ok(chain) => Ok(chain),
        Err(error) => Err(TlsError::new(file, format!("is not valid PEM: {error}"))),
    }
}

/// Other nodes refuse a certificate that is not for this one.
fn check_name(
    file: &Path,
    certificate: &CertificateDer<'_>,
    cluster: &str,
    node: Option<NodeId>,
) -> Result<(), TlsError> {
    let (names, any) = (dns_names(certificate), name_of_any(cluster));
    let own = node.map_or_else(|| any.clone(), |node| name_of(cluster, node));
    if names.contains(&own) || names.contains(&any) {
        return Ok(());
    }
    let names = if names.is_empty() { "no name".to_owned() } else { names.join(", ") };
    let command = match node {
        Some(node) => format!("tollgate cert node {node} --cluster {cluster} --host …"),
        None => format!("tollgate cert node --cluster {cluster} --host …"),
    };
    let problem = format!("is for {names}, but other nodes expect {own}: create it with `{command}`");
    Err(TlsError::new(file, problem))
}

fn ends_at(file: &Path, chain: &[CertificateDer<'_>]) -> Result<WallTime, TlsError> {
    let ends = chain.iter().map(|certificate| match parse_x509_certificate(certificate) {
        Ok((_, parsed)) => Ok(parsed.validity().not_after.timestamp()),
        Err(error) => Err(TlsError::new(file, format!("has a certificate that cannot be read: {error}"))),
    });
    let ends: Vec<i64> = ends.collect::<Result<_, _>>()?;
    let first = ends.into_iter().min().unwrap_or_default();
    Ok(WallTime(first.saturating_mul(1_000_000_000)))
}

fn verifier(
    settings: &PortTls,
    callers: &Callers,
    authorities: Option<&[u8]>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let is_for_nodes = matches!(callers, Callers::Nodes { .. });
    let (Some(file), Some(authorities)) = (&settings.authorities, authorities) else {
        return Ok(WebPkiClientVerifier::no_client_auth());
    };
    let roots = roots(file, authorities)?;
    if !is_for_nodes && settings.client_certificates == ClientCertificates::None {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
    let builder = match settings.client_certificates {
        ClientCertificates::Optional if !is_for_nodes => builder.allow_unauthenticated(),
        _ => builder,
    };
    let verifier = builder.build().map_err(|error| TlsError::new(file, error))?;
    Ok(match callers {
        Callers::Clients => verifier,
        Callers::Nodes { cluster, .. } => Arc::new(OnlyNodes::new(verifier, cluster)),
    })
}

/// The authorities in a file.
pub(super) fn roots(file: &Path, pem: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(file, pem)? {
        roots.add(authority).map_err(|error| TlsError::new(file, error))?;
    }
    Ok(roots)
}

#[expect(
    deprecated,
    reason = "ring has no key exchange that withstands quantum computers, and aws-lc needs cmake to build"
)]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
