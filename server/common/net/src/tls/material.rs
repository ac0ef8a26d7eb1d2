//! Loads and validates a port's certificate, key and CA certificates.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio_rustls::rustls::{
    Error, RootCertStore, ServerConfig,
    client::verify_server_cert_signed_by_trust_anchor,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use tollgate_definitions::{input, text::to_utf8};
use tollgate_model::{NodeId, WallTime};
use tollgate_runtime::clock;
use x509_parser::parse_x509_certificate;

use super::{
    authority::Usage,
    ends::{CertificateFile, End, ends},
    peer::{NodeCertificateVerifier, dns_names, name_of, wildcard_node_name},
    settings::{ClientCertificates, PortTls},
};

/// The ALPN protocols on offer. If the client does not use ALPN, its first bytes determine the protocol.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Why a TLS file is unusable. The message names the file and the problem.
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
    /// Clients, with certificates as the port's settings require.
    Clients,
    /// Only the nodes of this cluster.
    Nodes {
        /// The cluster's name.
        cluster: String,
        /// This node's id, if it is configured.
        node: Option<NodeId>,
    },
}

/// The bytes of the files of a port.
#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    /// The certificate chain: the port's certificate, followed by any intermediates.
    pub certificate: Vec<u8>,
    /// The certificate's private key.
    pub key: Vec<u8>,
    /// The CA certificates that verify the other side.
    pub authorities: Option<Vec<u8>>,
}

impl Files {
    /// Reads the files that the settings name.
    pub fn read(settings: &PortTls) -> Result<Files, TlsError> {
        let read =
            |file: &PathBuf| input::read_file(file).map(to_utf8).map_err(|error| TlsError::new(file, error));
        Ok(Files {
            certificate: read(&settings.certificate)?,
            key: read(&settings.key)?,
            authorities: settings.authorities.as_ref().map(read).transpose()?,
        })
    }
}

/// A port's validated TLS configuration, built from its files.
pub struct Material {
    /// The configuration for incoming connections.
    pub server: Arc<ServerConfig>,
    /// The raw PEM files, from which tonic builds the configuration for outgoing connections to other nodes.
    pub files: Files,
    /// The earliest expiry time of any certificate in the chain.
    pub ends_at: WallTime,
    /// The certificates that the port depends on.
    pub ends: Vec<End>,
    /// Whether this is a peer port whose own authorities accept its certificate, as other nodes' must.
    pub is_trusted_peer: bool,
}

impl Material {
    /// Validates the files, and checks that the key matches the certificate.
    pub fn new(settings: &PortTls, callers: &Callers, files: Files) -> Result<Material, TlsError> {
        let chain = parse_certificates(&settings.certificate, &files.certificate)?;
        let ends_at = first_end(&settings.certificate, &chain)?;
        if let Callers::Nodes { cluster, node } = callers {
            let own_certificate = &chain[0];
            check_name(&settings.certificate, own_certificate, cluster, *node)?;
        }
        let key = PrivateKeyDer::from_pem_slice(&files.key).map_err(|error| {
            TlsError::new(&settings.key, format!("has no readable private key in PEM: {error}"))
        })?;
        let verifier = verifier(settings, callers, files.authorities.as_deref())?;
        let now = unix_time(clock::wall());
        let is_trusted_peer =
            *callers != Callers::Clients && verifier.verify_client_cert(&chain[0], &chain[1..], now).is_ok();
        let server = server_config(settings, chain, key, verifier)?;
        let own = CertificateFile::new(&settings.certificate, &files.certificate);
        let authorities = settings.authorities.as_ref().zip(files.authorities.as_ref());
        let authorities = authorities.map(|(path, pem)| CertificateFile::new(path, pem));
        let ends = ends(Some(&own), authorities.as_ref());
        Ok(Material { server: Arc::new(server), files, ends_at, ends, is_trusted_peer })
    }

    /// Whether a client that trusts the `authorities`, in PEM, accepts the certificate for its names.
    pub(super) fn is_verified_by(&self, authorities: &[u8]) -> bool {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(&self.files.certificate).flatten().collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authorities).flatten());
        verify_chain(&chain, roots, Usage::Server, clock::wall()).is_ok()
    }
}

/// Verifies the first certificate of a chain as the other side of a connection does, apart from its host
/// name.
pub(super) fn verify_chain(
    chain: &[CertificateDer<'_>],
    roots: RootCertStore,
    usage: Usage,
    now: WallTime,
) -> Result<(), Error> {
    let (certificate, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let now = unix_time(now);
    if usage != Usage::Client {
        let algorithms = provider().signature_verification_algorithms.all;
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, algorithms)?;
    }
    if usage != Usage::Server {
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
        let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_client_cert(certificate, intermediates, now)?;
    }
    Ok(())
}

fn unix_time(time: WallTime) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_nanos(time.0.unsigned_abs()))
}

/// Builds the configuration for incoming connections. Fails if the key does not match the certificate.
fn server_config(
    settings: &PortTls,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, TlsError> {
    let asks_for_client_certificates = verifier.offer_client_auth();
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::new(&settings.certificate, error))?;
    let certified = builder.with_client_cert_verifier(verifier).with_single_cert(chain, key);
    let mut server = certified.map_err(|error| {
        let problem = format!("does not match the certificate {}: {error}", settings.certificate.display());
        TlsError::new(&settings.key, problem)
    })?;
    server.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    if asks_for_client_certificates {
        // Disable session resumption. A resumed session skips verification, although the client's certificate
        // may have expired.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
    }
    Ok(server)
}

fn parse_certificates(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match read {
        Ok(chain) if chain.is_empty() => Err(TlsError::new(file, "has no certificate in PEM")),
        Ok(chain) => Ok(chain),
        Err(error) => Err(TlsError::new(file, format!("is not valid PEM: {error}"))),
    }
}

/// Checks that the certificate has this node's DNS name, or the wildcard name that fits every node of the
/// cluster. Other nodes would refuse any other certificate.
fn check_name(
    file: &Path,
    certificate: &CertificateDer<'_>,
    cluster: &str,
    node: Option<NodeId>,
) -> Result<(), TlsError> {
    let names = dns_names(certificate);
    let wildcard = wildcard_node_name(cluster);
    let own = node.map_or_else(|| wildcard.clone(), |node| name_of(cluster, node));
    if names.contains(&own) || names.contains(&wildcard) {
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

/// The earliest end of any certificate in a chain, which is never empty.
fn first_end(file: &Path, chain: &[CertificateDer<'_>]) -> Result<WallTime, TlsError> {
    let time = |seconds: i64| WallTime(seconds.saturating_mul(1_000_000_000));
    let mut first = WallTime(i64::MAX);
    for certificate in chain {
        let (_, parsed) = parse_x509_certificate(certificate).map_err(|error| {
            TlsError::new(file, format!("has a certificate that cannot be read: {error}"))
        })?;
        first = first.min(time(parsed.validity().not_after.timestamp()));
    }
    Ok(first)
}

/// Builds the verifier of client certificates. Without a CA file, the port does not ask for a certificate.
fn verifier(
    settings: &PortTls,
    callers: &Callers,
    authorities: Option<&[u8]>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let (Some(file), Some(authorities)) = (&settings.authorities, authorities) else {
        return Ok(WebPkiClientVerifier::no_client_auth());
    };
    let roots = roots(file, authorities)?;
    let certificates = match callers {
        Callers::Clients => settings.client_certificates,
        Callers::Nodes { .. } => ClientCertificates::Required,
    };
    if certificates == ClientCertificates::None {
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
    if certificates == ClientCertificates::Optional {
        builder = builder.allow_unauthenticated();
    }
    let verifier = builder.build().map_err(|error| TlsError::new(file, error))?;
    Ok(match callers {
        Callers::Clients => verifier,
        Callers::Nodes { cluster, .. } => Arc::new(NodeCertificateVerifier::new(verifier, cluster)),
    })
}

/// Parses the CA certificates of a PEM file into a root store.
pub(super) fn roots(file: &Path, pem: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in parse_certificates(file, pem)? {
        roots.add(authority).map_err(|error| TlsError::new(file, error))?;
    }
    Ok(roots)
}

/// The cryptography of all TLS connections.
#[expect(
    deprecated,
    reason = "ring has no key exchange that withstands quantum computers, and aws-lc needs cmake to build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
