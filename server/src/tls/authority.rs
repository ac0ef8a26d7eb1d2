//! An authority for the certificates of a small cluster, as `tollgate cert` makes it. Larger ones have their own.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SignatureAlgorithm, date_time_ymd,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use tollgate_limiter::WallTime;
use x509_parser::parse_x509_certificate;

/// Every TLS library accepts P-256, and a handshake costs a fraction of one with P-384.
const KEY_ALGORITHM: &SignatureAlgorithm = &PKCS_ECDSA_P256_SHA256;

/// A certificate and its private key, in PEM.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
}

/// What a certificate may be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// To be called.
    Server,
    /// To call.
    Client,
    /// Both, as nodes do with each other.
    Node,
}

/// When a certificate is valid.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    /// From then on.
    pub from: WallTime,
    /// Until then.
    pub until: WallTime,
}

impl Validity {
    /// From an hour ago, because clocks differ, for so many days.
    pub fn days(now: WallTime, days: u32) -> Validity {
        const HOUR_NS: i64 = 3_600_000_000_000;
        Validity { from: WallTime(now.0 - HOUR_NS), until: WallTime(now.0 + 24 * HOUR_NS * i64::from(days)) }
    }
}

/// Signs certificates.
pub struct Authority {
    /// Its own certificate, in PEM: what others are given as the authority.
    pub certificate: String,
    /// When that expires.
    pub ends_at: WallTime,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// A new one of this name.
    pub fn new(name: &str, validity: Validity) -> Result<Authority, Error> {
        let key = KeyPair::generate_for(KEY_ALGORITHM)?;
        let mut params = params_of_authority(name);
        set_validity(&mut params, validity);
        let certificate = params.self_signed(&key)?.pem();
        Ok(Authority { certificate, ends_at: validity.until, issuer: Issuer::new(params, key) })
    }

    /// The one that was made earlier, by its files.
    pub fn read(certificate: String, key: &str) -> Result<Authority, String> {
        let der =
            CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|error| error.to_string())?;
        let (_, parsed) = parse_x509_certificate(&der).map_err(|error| error.to_string())?;
        let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let params = params_of_authority(name.ok_or("it has no common name")?);
        let key = KeyPair::from_pem(key).map_err(|error| format!("its key cannot be read: {error}"))?;
        if key.public_key_raw() != &*parsed.public_key().subject_public_key.data {
            return Err("the key is not that of the certificate".to_owned());
        }
        let ends_at = WallTime(parsed.validity().not_after.timestamp().saturating_mul(1_000_000_000));
        Ok(Authority { certificate, ends_at, issuer: Issuer::new(params, key) })
    }

    /// Its private key, in PEM.
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// A certificate for these DNS names and IP addresses. The first of them is its common name as well.
    pub fn issue(&self, names: Vec<String>, usage: Usage, validity: Validity) -> Result<Issued, Error> {
        let key = KeyPair::generate_for(KEY_ALGORITHM)?;
        let common_name = names.first().cloned().unwrap_or_default();
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = named(&common_name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match usage {
            Usage::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
            Usage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
            Usage::Node => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
        };
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, validity);
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        Ok(Issued { certificate, key: key.serialize_pem() })
    }
}

fn params_of_authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn named(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

fn set_validity(params: &mut CertificateParams, Validity { from, until }: Validity) {
    let moment = |time: WallTime| {
        let seconds = u64::try_from(time.0 / 1_000_000_000).unwrap_or_default();
        date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds)
    };
    (params.not_before, params.not_after) = (moment(from), moment(until));
}
