//! Java reads neither `HTTPS_PROXY` nor PEM files, so it gets system properties and a trust store of its own.

use std::{
    env, fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::parse_x509_certificate;

pub const OPTIONS_VARIABLE: &str = "JAVA_TOOL_OPTIONS";

/// Java's default. It protects nothing, because the store has only public certificates.
const PASSWORD: &str = "changeit";

/// The user's options, followed by those that lead to the forwarder, the local HTTPS proxy of `tollgate run`.
pub fn options(forwarder: SocketAddr, no_proxy: &[String], store: &Path) -> String {
    let mut options = Vec::from_iter(env::var(OPTIONS_VARIABLE));
    for protocol in ["https", "http"] {
        options.push(format!("-D{protocol}.proxyHost={}", forwarder.ip()));
        options.push(format!("-D{protocol}.proxyPort={}", forwarder.port()));
    }
    options.push(format!("-Dhttp.nonProxyHosts={}", non_proxy_hosts(no_proxy)));
    options.push(format!("-Djavax.net.ssl.trustStore=\"{}\"", store.display()));
    options.push(format!("-Djavax.net.ssl.trustStoreType=JKS -Djavax.net.ssl.trustStorePassword={PASSWORD}"));
    options.join(" ")
}

/// Converts `NO_PROXY` entries to Java's syntax. For example, `.corp.example` becomes
/// `corp.example|*.corp.example`.
fn non_proxy_hosts(no_proxy: &[String]) -> String {
    let mut direct_hosts = Vec::new();
    for entry in no_proxy {
        // Java knows no ranges of addresses, and a quote would break the variable.
        if !entry.contains(['"', '\'', '/']) {
            let name = entry.trim_start_matches(['*', '.']);
            direct_hosts.push(format!("{name}|*.{name}"));
        }
    }
    direct_hosts.join("|")
}

/// Returns a warning if the user's own proxy is set only in Java's options, where the forwarder overrides it.
pub fn overridden_proxy_warning() -> Option<String> {
    let is_in_java_options = env::var(OPTIONS_VARIABLE).is_ok_and(|options| options.contains(".proxyHost="));
    let is_in_environment = ["HTTPS_PROXY", "https_proxy"].iter().any(|name| env::var_os(name).is_some());
    (is_in_java_options && !is_in_environment)
        .then(|| format!("the proxy in {OPTIONS_VARIABLE} is not used; name it in HTTPS_PROXY and NO_PROXY"))
}

/// The certificates in the user's trust store, or else in Java's own.
pub fn trusted_certificates(warnings: &mut Vec<String>) -> Vec<CertificateDer<'static>> {
    let Some(file) = store_in_user_options() else { return default_certificates() };
    let certificates = certificates_in(Path::new(&file));
    if certificates.is_empty() {
        warnings.push(format!("cannot read the certificates in {file}; export them to a PEM file, and name that in SSL_CERT_FILE"));
    }
    certificates
}

fn store_in_user_options() -> Option<String> {
    let options = env::var(OPTIONS_VARIABLE).ok()?;
    let (_, rest) = options.rsplit_once("-Djavax.net.ssl.trustStore=")?;
    let file = match rest.strip_prefix(['"', '\'']) {
        Some(quoted) => quoted.split(['"', '\'']).next(),
        None => rest.split(char::is_whitespace).next(),
    };
    file.map(str::to_owned)
}

fn default_certificates() -> Vec<CertificateDer<'static>> {
    let homes = [env::var_os("JAVA_HOME").map(PathBuf::from), home_on_path()];
    let mut certificates = Vec::new();
    for home in homes.into_iter().flatten() {
        for store in ["lib/security/cacerts", "jre/lib/security/cacerts"] {
            certificates.extend(certificates_in(&home.join(store)));
        }
    }
    certificates
}

/// Finds Java's home directory from the executable on `PATH`, which resolves to `HOME/bin/java`.
fn home_on_path() -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    let java = env::split_paths(&path).find_map(|directory| directory.join("java").canonicalize().ok())?;
    Some(java.parent()?.parent()?.to_owned())
}

/// Extracts a trust store's certificates by scanning for the two bytes that start a long DER sequence. This
/// needs no parser for the store, because both JKS and PKCS #12 without a password hold certificates as plain
/// DER.
fn certificates_in(store: &Path) -> Vec<CertificateDer<'static>> {
    const LONG_SEQUENCE: [u8; 2] = [0x30, 0x82];
    let mut certificates = Vec::new();
    let Ok(bytes) = fs::read(store) else { return certificates };
    for start in memchr::memmem::find_iter(&bytes, &LONG_SEQUENCE) {
        if let Ok((rest, _)) = parse_x509_certificate(&bytes[start..]) {
            let end = bytes.len() - rest.len();
            certificates.push(bytes[start..end].to_vec().into());
        }
    }
    certificates
}

/// Writes a store in the format JKS, which every version of Java reads.
pub fn key_store<'c>(certificates: impl Iterator<Item = &'c CertificateDer<'static>>) -> Vec<u8> {
    const MAGIC_AND_VERSION: [u32; 2] = [0xfeed_feed, 2];
    const TRUSTED_CERTIFICATE: u32 = 2;
    const CREATED_AT_MS: u64 = 0;
    let certificates: Vec<_> = certificates.collect();
    let mut store = MAGIC_AND_VERSION.map(u32::to_be_bytes).concat();
    store.extend((certificates.len() as u32).to_be_bytes());
    for (alias, certificate) in certificates.into_iter().enumerate() {
        store.extend(TRUSTED_CERTIFICATE.to_be_bytes());
        append_text(&mut store, &alias.to_string());
        store.extend(CREATED_AT_MS.to_be_bytes());
        append_text(&mut store, "X.509");
        store.extend((certificate.len() as u32).to_be_bytes());
        store.extend_from_slice(certificate);
    }
    // The format defines its checksum over the password in UTF-16, this phrase and the content.
    let mut checksum = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    PASSWORD.encode_utf16().for_each(|unit| checksum.update(&unit.to_be_bytes()));
    checksum.update(b"Mighty Aphrodite");
    checksum.update(&store);
    store.extend(checksum.finish().as_ref());
    store
}

fn append_text(store: &mut Vec<u8>, text: &str) {
    store.extend((text.len() as u16).to_be_bytes());
    store.extend(text.as_bytes());
}
