//! A minimal certificate authority for small clusters, used by `tollgate cert` and `tollgate run`.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType, Error,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose, NameConstraints,
    PKCS_ECDSA_P256_SHA256, SignatureAlgorithm, date_time_ymd,
};
use tokio_rustls::rustls::{
    RootCertStore,
    pki_types::{CertificateDer, pem::PemObject},
};
use tollgate_model::WallTime;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, parse_x509_certificate};

use super::{
    issuer::{Issuer, to_pem},
    material::verify_chain,
};

/// Keys use P-256: every TLS library accepts it, and its handshakes are much cheaper than those of P-384.
const KEY_ALGORITHM: &SignatureAlgorithm = &PKCS_ECDSA_P256_SHA256;

/// A certificate and its private key, in PEM.
pub struct Issued {
    /// The certificate, in PEM.
    pub certificate: String,
    /// The certificate's private key, in PEM.
    pub key: String,
}

/// A certificate's extended key usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Server authentication.
    Server,
    /// Client authentication.
    Client,
    /// Both server and client authentication, which nodes need to connect to each other.
    Node,
}

/// A certificate's validity period.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    /// The start of the period.
    pub from: WallTime,
    /// The end of the period.
    pub until: WallTime,
}

impl Validity {
    /// Returns a period that ends in `days` days. It starts an hour before `now`, to allow for clock skew.
    pub fn days(now: WallTime, days: u32) -> Validity {
        const HOUR_NS: i64 = 3_600_000_000_000;
        Validity { from: WallTime(now.0 - HOUR_NS), until: WallTime(now.0 + 24 * HOUR_NS * i64::from(days)) }
    }
}

/// A certificate authority, which signs certificates.
pub struct Authority {
    /// The CA certificate in PEM, which nodes and clients are configured to trust.
    pub certificate: String,
    /// When the CA certificate expires.
    pub ends_at: WallTime,
    key: String,
    issuer: Issuer,
    /// The certificate in PEM if another authority has signed it, and otherwise empty. It follows each issued
    /// certificate, for clients that trust only that other authority.
    intermediate: String,
}

impl Authority {
    /// Generates a self-signed authority with this common name.
    pub fn new(name: &str, validity: Validity) -> Result<Authority, Error> {
        Authority::generate(params_of_authority(name), validity)
    }

    /// Generates an authority whose certificates are valid only for these domains and IP addresses.
    pub fn limited_to(name: &str, hosts: &[&str], validity: Validity) -> Result<Authority, Error> {
        let mut params = params_of_authority(name);
        params.name_constraints = Some(name_constraints(hosts));
        Authority::generate(params, validity)
    }

    fn generate(mut params: CertificateParams, validity: Validity) -> Result<Authority, Error> {
        let key = KeyPair::generate_for(KEY_ALGORITHM)?;
        set_validity(&mut params, validity);
        let certificate = params.self_signed(&key)?.pem();
        Authority::read(certificate, &key.serialize_pem()).map_err(|_| Error::CouldNotParseCertificate)
    }

    /// Loads an existing authority from its key and the first certificate in a PEM file.
    pub fn read(certificate: String, key: &str) -> Result<Authority, String> {
        let der =
            CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|error| error.to_string())?;
        let (_, parsed) = parse_x509_certificate(&der).map_err(|error| error.to_string())?;
        let issuer = Issuer::new(&parsed, key)?;
        let intermediate = if is_root(&parsed) { String::new() } else { to_pem(&der) };
        let ends_at = WallTime(parsed.validity().not_after.timestamp().saturating_mul(1_000_000_000));
        Ok(Authority { certificate, ends_at, key: key.to_owned(), issuer, intermediate })
    }

    /// The authority's private key, in PEM.
    pub fn key(&self) -> String {
        self.key.clone()
    }

    /// Issues a certificate for these DNS names and IP addresses. The first name is also the common name.
    pub fn issue(&self, names: Vec<String>, usage: Usage, validity: Validity) -> Result<Issued, Error> {
        let key = KeyPair::generate_for(KEY_ALGORITHM)?;
        let common_name = names.first().cloned().unwrap_or_default();
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = distinguished_name(&common_name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match usage {
            Usage::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
            Usage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
            Usage::Node => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
        };
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, validity);
        let certificate = self.issuer.sign(&params, &key)? + &self.intermediate;
        Ok(Issued { certificate, key: key.serialize_pem() })
    }

    /// Checks that a program that trusts only this authority accepts the certificate at `now`.
    pub fn verify(&self, issued: &Issued, usage: Usage, now: WallTime) -> Result<(), String> {
        let der =
            CertificateDer::from_pem_slice(self.certificate.as_bytes()).map_err(|error| error.to_string())?;
        let (_, parsed) = parse_x509_certificate(&der).map_err(|error| error.to_string())?;
        check_may_sign(&parsed, usage, now)?;

        let mut roots = RootCertStore::empty();
        roots.add(der.clone()).map_err(|error| error.to_string())?;
        let certificate = CertificateDer::from_pem_slice(issued.certificate.as_bytes())
            .map_err(|error| error.to_string())?;
        verify_chain(&[certificate], roots, usage, now).map_err(|error| {
            if parsed.name_constraints().is_ok_and(|constraints| constraints.is_some()) {
                let names = names_of(&issued.certificate).unwrap_or_default().join(", ");
                format!("its name constraints must permit all of {names} ({error})")
            } else {
                error.to_string()
            }
        })
    }
}

/// Checks an authority's own certificate as OpenSSL does. rustls takes only its name, key and name
/// constraints.
fn check_may_sign(authority: &X509Certificate<'_>, usage: Usage, now: WallTime) -> Result<(), String> {
    let validity = authority.validity();
    if !(validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&(now.0 / 1_000_000_000))
    {
        return Err(format!("it is valid only from {} to {}", validity.not_before, validity.not_after));
    }
    // A certificate of version 1 has no extensions, and can only be a root.
    let is_old_root = authority.extensions().is_empty() && is_root(authority);
    if !authority.is_ca() && !is_old_root {
        return Err("it is no authority, because its basicConstraints lack CA:TRUE".to_owned());
    }
    let key_usage = authority.key_usage().map_err(|error| error.to_string())?;
    if key_usage.is_some_and(|allowed| !allowed.value.key_cert_sign()) {
        return Err("its keyUsage lacks keyCertSign".to_owned());
    }
    let Some(allowed) = authority.extended_key_usage().map_err(|error| error.to_string())? else {
        return Ok(());
    };
    if usage != Usage::Client && !allowed.value.server_auth {
        return Err("its extendedKeyUsage lacks serverAuth".to_owned());
    }
    if usage != Usage::Server && !allowed.value.client_auth {
        return Err("its extendedKeyUsage lacks clientAuth".to_owned());
    }
    Ok(())
}

fn is_root(authority: &X509Certificate<'_>) -> bool {
    authority.subject().as_raw() == authority.issuer().as_raw()
}

/// The DNS names and IP addresses of a certificate in PEM, in the order in which it was issued for them.
pub fn names_of(certificate: &str) -> Result<Vec<String>, String> {
    let der = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|error| error.to_string())?;
    let (_, parsed) = parse_x509_certificate(&der).map_err(|error| error.to_string())?;
    let extension = parsed.subject_alternative_name().map_err(|error| error.to_string())?;
    let names = extension.iter().flat_map(|extension| &extension.value.general_names);
    let texts = names.filter_map(|name| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(Ipv4Addr::new(a, b, c, d).to_string()),
        GeneralName::IPAddress(bytes) => Some(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
        _ => None,
    });
    Ok(texts.collect())
}

fn params_of_authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = distinguished_name(name);
    // A path length of 0 forbids intermediate CAs.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// The X.509 constraints that permit only these domains and IP addresses.
fn name_constraints(hosts: &[&str]) -> NameConstraints {
    let mut permitted_subtrees = Vec::new();
    for host in hosts {
        // Permit IPv4 addresses as domains too, because OpenSSL checks a common name against the permitted
        // domains even if it is an address. An IPv6 address is not a valid domain, so use the reserved name
        // `invalid` in its place.
        let is_ipv6 = host.contains(':');
        let domain = if is_ipv6 { "invalid" } else { host };
        permitted_subtrees.push(GeneralSubtree::DnsName(domain.to_owned()));
    }
    let addresses: Vec<IpAddr> = hosts.iter().filter_map(|host| host.parse().ok()).collect();
    for address in &addresses {
        let all_bits = if address.is_ipv4() { 32 } else { 128 };
        permitted_subtrees.push(subnet(*address, all_bits));
    }

    // If no IP address is permitted, exclude all addresses. X.509 would otherwise leave IP addresses
    // unrestricted.
    let mut excluded_subtrees = Vec::new();
    if addresses.is_empty() {
        excluded_subtrees.push(subnet(Ipv4Addr::UNSPECIFIED.into(), 0));
        excluded_subtrees.push(subnet(Ipv6Addr::UNSPECIFIED.into(), 0));
    }

    NameConstraints { permitted_subtrees, excluded_subtrees }
}

fn subnet(address: IpAddr, prefix_bits: u8) -> GeneralSubtree {
    GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(address, prefix_bits))
}

fn distinguished_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

fn set_validity(params: &mut CertificateParams, Validity { from, until }: Validity) {
    let moment = |time: WallTime| {
        let seconds = u64::try_from(time.0 / 1_000_000_000).unwrap_or_default();
        date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds)
    };
    params.not_before = moment(from);
    params.not_after = moment(until);
}
