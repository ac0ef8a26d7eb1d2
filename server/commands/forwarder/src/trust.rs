//! The certificate authority of one run, and the files that make the program trust it. Its key never leaves
//! memory.
//!
//! The forwarder of `tollgate run` decrypts the program's HTTPS calls to vendors, so it must issue
//! certificates for their hosts.

use std::{
    collections::HashSet,
    env,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use tempfile::TempDir;
use tokio_rustls::{
    TlsConnector,
    rustls::{
        RootCertStore, ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};
use tollgate_definitions::text::to_utf8;
use tollgate_net::{
    BoxError,
    tls::{
        self,
        authority::{Authority, Usage, Validity},
        material::provider,
    },
};
use tollgate_runtime::clock;

use super::{StartError, hosts::Hosts, java};

/// The variables that name a library's default certificates. A program's own settings take precedence over
/// them.
pub const DEFAULT_BUNDLE_VARIABLES: [&str; 4] =
    ["SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS", "DENO_CERT", "HTTPLIB2_CA_CERTS"];

/// The variables that override a program's own settings, such as `session.verify` of requests or
/// `http.sslCAInfo` of Git. The program gets them only if the user has set them.
pub const OVERRIDING_BUNDLE_VARIABLES: [&str; 4] =
    ["REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "AWS_CA_BUNDLE", "GIT_SSL_CAINFO"];

/// Where Debian, Red Hat, SUSE, and Alpine and macOS keep their bundle. `rustls_native_certs` reads none of
/// them if `SSL_CERT_FILE` is set.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

const AUTHORITY_DAYS: u32 = 3_650;

pub struct Trust {
    authority: Authority,
    /// The certificates that the system and the user trust.
    already_trusted: Vec<CertificateDer<'static>>,
    directory: TempDir,
    pub warnings: Vec<String>,
}

impl Trust {
    pub fn new(hosts: &Hosts) -> Result<Trust, StartError> {
        let vendor_hosts: Vec<_> = hosts.origins().map(|(_, origin)| origin.base().host()).collect();
        // Use a random name, because OpenSSL looks authorities up by name, and nested runs must not collide.
        let name = format!("tollgate run {:016x}", rand::random::<u64>());
        let authority =
            Authority::limited_to(&name, &vendor_hosts, Validity::days(clock::wall(), AUTHORITY_DAYS));
        let authority = authority.map_err(|error| StartError::Tls(error.into()))?;
        let directory = TempDir::with_prefix("tollgate-run-").map_err(StartError::Files)?;
        let mut trust = Trust {
            authority,
            already_trusted: system_and_user_certificates(),
            directory,
            warnings: Vec::new(),
        };
        if trust.already_trusted.is_empty() {
            trust.warnings.push("the system has no CA certificates, so the program may distrust other hosts; install ca-certificates".to_owned());
        }
        let java_certificates = java::trusted_certificates(&mut trust.warnings);
        trust.warnings.extend(java::overridden_proxy_warning());
        trust.write_files(&java_certificates).map_err(StartError::Files)?;
        Ok(trust)
    }

    /// Writes the certificates and the settings for each language. Everyone may read them, because they hold
    /// no secret and the program may run as another user.
    fn write_files(&self, java_certificates: &[CertificateDer<'static>]) -> io::Result<()> {
        let authority = CertificateDer::from_pem_slice(self.authority.certificate.as_bytes())
            .map_err(io::Error::other)?;
        let bundle = self
            .already_trusted
            .iter()
            .chain([&authority])
            .map(|certificate| pem(certificate))
            .collect::<String>();
        let store = java::key_store(self.already_trusted.iter().chain(java_certificates).chain([&authority]));
        let php_setting = format!("curl.cainfo = '{}'\n", self.bundle().display());
        write_public(&self.bundle(), bundle.as_bytes())?;
        write_public(&self.java_store(), &store)?;
        write_public(&self.directory().join("sitecustomize.py"), include_bytes!("sitecustomize.py"))?;
        write_public(&self.directory().join("certifi.py"), include_bytes!("certifi.py"))?;
        write_public(&self.directory().join("certificates.ini"), php_setting.as_bytes())?;
        fs::set_permissions(self.directory.path(), Permissions::from_mode(0o755))
    }

    /// The directory of the files, which includes modules for Python and a setting for PHP.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// A PEM file with the already trusted certificates and the authority's.
    pub fn bundle(&self) -> PathBuf {
        self.directory.path().join("certificates.pem")
    }

    /// A Java trust store with the bundle's certificates and Java's own.
    pub fn java_store(&self) -> PathBuf {
        self.directory.path().join("certificates.jks")
    }

    /// Deletes the files now, because the destructor of `TempDir` does not run if the process ends by a
    /// signal.
    pub fn remove_files(&self) {
        let _ = fs::remove_dir_all(self.directory.path());
    }

    /// Issues a certificate for one connection. There is no cache, because issuing costs less than the
    /// handshake.
    pub fn server_config(&self, host: &str) -> Result<Arc<ServerConfig>, BoxError> {
        let issued =
            self.authority.issue(vec![host.to_owned()], Usage::Server, Validity::days(clock::wall(), 1))?;
        let chain = vec![CertificateDer::from_pem_slice(issued.certificate.as_bytes())?];
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let mut config = builder
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_slice(issued.key.as_bytes())?)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        // Each connection has a new configuration, so a session could never be resumed.
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Verifies other hosts as the program would have.
    pub fn connector(&self) -> Result<TlsConnector, StartError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.already_trusted.iter().cloned());
        tls::connector_with_roots(roots).map_err(|error| StartError::Tls(error.into()))
    }
}

fn write_public(file: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::write(file, bytes)?;
    fs::set_permissions(file, Permissions::from_mode(0o644))
}

fn system_and_user_certificates() -> Vec<CertificateDer<'static>> {
    let variables = DEFAULT_BUNDLE_VARIABLES.into_iter().chain(OVERRIDING_BUNDLE_VARIABLES);
    let named = variables.filter_map(env::var_os).map(PathBuf::from);
    let mut certificates = rustls_native_certs::load_native_certs().certs;
    certificates
        .extend(named.chain(SYSTEM_BUNDLES.map(PathBuf::from)).flat_map(|path| read_certificates(&path)));
    let mut seen = HashSet::new();
    certificates.retain(|certificate| seen.insert(certificate.to_vec()));
    certificates
}

/// Reads the certificates in a PEM file, or in a directory of such files, which Python's requests also
/// accepts.
fn read_certificates(path: &Path) -> Vec<CertificateDer<'static>> {
    let files = match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
        Err(_) => vec![path.to_owned()],
    };
    let mut certificates = Vec::new();
    for file in files {
        if file.is_file()
            && let Ok(bytes) = fs::read(file)
        {
            certificates.extend(CertificateDer::pem_slice_iter(&to_utf8(bytes)).flatten());
        }
    }
    certificates
}

fn pem(certificate: &[u8]) -> String {
    // Encode 48 bytes at a time, which gives PEM's lines of 64 characters.
    let lines: String = certificate.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}
