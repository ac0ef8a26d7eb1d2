//! Signs certificates with an authority that any program may have made.
//!
//! A certificate must repeat its authority's name byte for byte. rcgen cannot express a name that has an
//! attribute twice, such as `DC=com, DC=example`, and reads only keys in PKCS #8. So rustls reads the key,
//! rcgen writes a draft, and this module puts the name into the draft and signs it.

use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{
    CertificateParams, Error, KeyIdMethod, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384,
    PKCS_ED25519, PKCS_RSA_SHA256, PublicKeyData, SignatureAlgorithm, SigningKey,
};
use tokio_rustls::rustls::{
    SignatureScheme,
    pki_types::{PrivateKeyDer, pem::PemObject},
    sign::Signer,
};
use x509_parser::{certificate::X509Certificate, extensions::ParsedExtension};

use super::material::provider;

/// The signature for each kind of key, by its names in rustls and in rcgen.
const SIGNATURES: [(SignatureScheme, &SignatureAlgorithm); 4] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, &PKCS_ECDSA_P256_SHA256),
    (SignatureScheme::ECDSA_NISTP384_SHA384, &PKCS_ECDSA_P384_SHA384),
    (SignatureScheme::ED25519, &PKCS_ED25519),
    (SignatureScheme::RSA_PKCS1_SHA256, &PKCS_RSA_SHA256),
];

/// The position of the issuer's name among the signed fields of a certificate (RFC 5280, section 4.1).
const ISSUER_FIELD: usize = 3;

/// The name and the key of an authority.
pub struct Issuer {
    /// The authority's subject, in DER.
    name: Vec<u8>,
    drafter: rcgen::Issuer<'static, Key>,
}

struct Key {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public: Vec<u8>,
}

impl Issuer {
    /// Pairs an authority's certificate with its private key in PEM.
    pub fn new(certificate: &X509Certificate<'_>, key: &str) -> Result<Issuer, String> {
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| {
            "its key is no private key in PEM without a passphrase; `openssl pkey` converts and decrypts keys"
        })?;
        let unsupported = "its key is not RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519";
        let key = provider().key_provider.load_private_key(key).map_err(|_| unsupported)?;
        if key.public_key().as_deref() != Some(certificate.public_key().raw) {
            return Err("the key does not match the file's first certificate".to_owned());
        }
        let (signer, algorithm) = SIGNATURES
            .into_iter()
            .find_map(|(scheme, algorithm)| Some((key.choose_scheme(&[scheme])?, algorithm)))
            .ok_or(unsupported)?;

        let mut params = CertificateParams::default();
        for extension in certificate.iter_extensions() {
            if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
                params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
            }
        }
        let public = certificate.public_key().subject_public_key.data.to_vec();
        let drafter = rcgen::Issuer::new(params, Key { signer, algorithm, public });
        Ok(Issuer { name: certificate.subject().as_raw().to_vec(), drafter })
    }

    /// Returns a certificate for `key`, in PEM.
    pub fn sign(&self, params: &CertificateParams, key: &KeyPair) -> Result<String, Error> {
        let draft = params.signed_by(key, &self.drafter)?;
        let parts = split_sequence(draft.der())?;
        let [signed_part, algorithm, _] = &parts[..] else { return Err(Error::CouldNotParseCertificate) };
        let mut fields = split_sequence(signed_part)?;
        fields[ISSUER_FIELD].clone_from(&self.name);

        let signed_part = join_sequence(&fields);
        let signature = self.drafter.key().sign(&signed_part)?;
        let signature = yasna::construct_der(|der| der.write_bitvec_bytes(&signature, 8 * signature.len()));
        Ok(to_pem(&join_sequence(&[signed_part, algorithm.clone(), signature])))
    }
}

/// Converts a certificate from DER.
pub fn to_pem(certificate: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new("CERTIFICATE", certificate), config)
}

fn split_sequence(der: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let elements =
        yasna::parse_der(der, |sequence| sequence.collect_sequence_of(|element| element.read_der()));
    elements.map_err(|_| Error::CouldNotParseCertificate)
}

fn join_sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|der| {
        der.write_sequence(|sequence| elements.iter().for_each(|element| sequence.next().write_der(element)));
    })
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.signer.sign(message).map_err(|_| Error::RingUnspecified)
    }
}
