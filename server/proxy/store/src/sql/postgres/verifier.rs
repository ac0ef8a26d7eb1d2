//! Checks the certificate of a PostgreSQL server.
//!
//! Such certificates are often unfit for the web: they have no name, only a common name, or no extensions at
//! all (version 1).
//!
//! The standard verifier of rustls rejects them, although libpq accepts them, so the store has its own
//! verifier.

use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::{
    certificate::X509Certificate, extensions::GeneralName, prelude::FromDer, time::ASN1Time,
    x509::X509Version,
};

#[derive(Debug)]
pub(super) struct Verifier {
    /// The trusted certificates. Without them, any certificate is accepted.
    pub authorities: Option<Vec<CertificateDer<'static>>>,
    /// Whether the certificate must also name the host.
    pub checks_name: bool,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Checks that one of the `authorities` has signed the certificate, directly or through the
    /// `intermediates`.
    fn verify_chain(
        &self,
        certificate: &CertificateDer<'_>,
        fields: &X509Certificate<'_>,
        intermediates: &[CertificateDer<'_>],
        authorities: &[CertificateDer<'static>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if fields.version() == X509Version::V1 {
            let message = "sslrootcert cannot check the server's certificate, which has version 1; issue it with a subjectAltName";
            return Err(Error::General(message.to_owned()));
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(authorities) = &self.authorities else { return Ok(ServerCertVerified::assertion()) };
        let fields = parse(certificate)?;
        let is_current = ASN1Time::from_timestamp(now.as_secs() as i64)
            .is_ok_and(|now| fields.validity().is_valid_at(now));
        // Verify the chain, unless the certificate is itself trusted and currently valid, as a self-signed
        // certificate can be.
        let is_trusted_directly = is_current && authorities.contains(certificate);
        if !is_trusted_directly {
            self.verify_chain(certificate, &fields, intermediates, authorities, now)?;
        }
        // rustls compares the host only with the subject alternative names, so try the common name first.
        if self.checks_name && !common_name_matches(&fields, host) {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    /// Checks the signature with the bare public key, because rustls's own function would reject a
    /// certificate of version 1.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let fields = parse(certificate)?;
        let key = &fields.public_key().subject_public_key.data;
        // In TLS 1.2, one scheme can stand for several algorithms, such as ECDSA on different curves.
        let matching = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let is_valid = matching
            .flat_map(|(_, algorithms)| *algorithms)
            .any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok());
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let fields = parse(certificate)?;
        let key = fields.public_key().raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse<'c>(certificate: &'c CertificateDer<'_>) -> Result<X509Certificate<'c>, Error> {
    X509Certificate::from_der(certificate)
        .map(|(_, fields)| fields)
        .map_err(|_| CertificateError::BadEncoding.into())
}

/// Whether the certificate's common name equals the host. As in libpq, the common name is ignored if the
/// certificate has a subject alternative name of the same type as the host (DNS name or IP address).
fn common_name_matches(fields: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let Ok(alternatives) = fields.subject_alternative_name() else { return false };
    if let Some(names) = alternatives
        && names.value.general_names.iter().any(|name| is_same_kind(name, host))
    {
        return false;
    }
    let Some(common_name) = fields.subject().iter_common_name().next() else { return false };
    common_name.as_str().is_ok_and(|name| name.eq_ignore_ascii_case(&host.to_str()))
}

fn is_same_kind(name: &GeneralName<'_>, host: &ServerName<'_>) -> bool {
    match name {
        GeneralName::DNSName(_) => matches!(host, ServerName::DnsName(_)),
        GeneralName::IPAddress(_) => matches!(host, ServerName::IpAddress(_)),
        _ => false,
    }
}
