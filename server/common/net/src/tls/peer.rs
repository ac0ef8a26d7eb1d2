//! Binds certificates to node ids.
//!
//! The certificate of node 2 in the cluster `prod` has the DNS name `node-2.prod.tollgate`. The name does not
//! need to resolve: it identifies the node wherever it runs. Client certificates have no such name, so one
//! authority can sign both kinds.
//!
//! A node that gets its id from the cluster cannot know the id in advance. Its certificate has the name
//! `*.prod.tollgate`, which matches every id.

use std::{io, iter, sync::Arc};

use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, InvalidMessage, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use tollgate_model::NodeId;
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

/// The DNS name in the certificate of a node.
pub fn name_of(cluster: &str, node: NodeId) -> String {
    format!("node-{node}.{cluster}.tollgate")
}

/// The DNS name in a certificate that any node of the cluster may use.
pub fn wildcard_node_name(cluster: &str) -> String {
    format!("*.{cluster}.tollgate")
}

/// Returns a certificate's DNS names, or an empty list if the certificate cannot be parsed.
pub fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = parse_x509_certificate(certificate) else { return Vec::new() };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
    let names = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    names.collect()
}

/// Whether a handshake failed because the other side answered in plain text.
pub fn speaks_no_tls(error: &(dyn std::error::Error + 'static)) -> bool {
    let causes = iter::successors(Some(error), |cause| cause.source());
    // A rustls error arrives wrapped in an `io::Error`. Plain text fails as a TLS record with an invalid
    // content type.
    let mut tls_errors =
        causes.filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref::<Error>());
    tls_errors.any(|error| *error == Error::InvalidMessage(InvalidMessage::InvalidContentType))
}

/// Whether a DNS name from a certificate identifies a node of this cluster.
fn is_node(name: &str, cluster: &str) -> bool {
    if name == wildcard_node_name(cluster) {
        return true;
    }
    let Some((id, _)) = name.strip_prefix("node-").and_then(|rest| rest.split_once('.')) else {
        return false;
    };
    id.parse::<NodeId>().is_ok_and(|id| name_of(cluster, id) == name)
}

/// A verifier that accepts only certificates of this cluster's nodes, even if the same authority signed other
/// certificates.
#[derive(Debug)]
pub struct NodeCertificateVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    cluster: String,
}

impl NodeCertificateVerifier {
    /// Wraps `inner`, which verifies everything except the certificate's name.
    pub fn new(inner: Arc<dyn ClientCertVerifier>, cluster: &str) -> NodeCertificateVerifier {
        NodeCertificateVerifier { inner, cluster: cluster.to_owned() }
    }
}

impl ClientCertVerifier for NodeCertificateVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.inner.verify_client_cert(certificate, intermediates, now)?;
        if dns_names(certificate).iter().any(|name| is_node(name, &self.cluster)) {
            Ok(verified)
        } else {
            Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
