//! The signed statement with which a client gets a token in the JWT bearer grant (RFC 7523).
//!
//! Google's service accounts and Salesforce both take RS256, with the client as the issuer (checked in
//! December 2026).

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::{
    rand::SystemRandom,
    signature::{RSA_PKCS1_SHA256, RsaKeyPair},
};
use serde::Serialize;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, pem::PemObject};

pub const GRANT_TYPE: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";

/// Salesforce accepts no assertion that is valid for more than a few minutes.
pub const LIFETIME_SECONDS: u64 = 180;

/// The JWT's payload: issuer, subject, audience, scope, and the Unix times of issue and expiry.
#[derive(Serialize)]
pub struct Claims<'a> {
    pub iss: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sub: Option<&'a str>,
    pub aud: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<&'a str>,
    pub iat: u64,
    pub exp: u64,
}

/// Finds the key in a text, which may also be a service account's JSON or a variable with escaped line
/// breaks.
pub fn read_key(text: &str) -> Result<String, &'static str> {
    // Undo the escapes, and turn quotes into line breaks. The PEM markers then have their own lines, and the
    // parser skips the rest.
    let unescaped = text.replace(r"\r", "").replace(r"\n", "\n").replace(r"\/", "/").replace('"', "\n");
    key_pair(&unescaped)
        .map(|_| unescaped)
        .ok_or("must hold an RSA key of 2,048 to 4,096 bits as PEM, without a password")
}

/// Builds and signs the JWT. `key` is a PEM text that [`read_key`] has returned.
pub fn sign(claims: &Claims<'_>, key: &str) -> Option<String> {
    let header = URL_SAFE_NO_PAD.encode(br#"{"alg":"RS256","typ":"JWT"}"#);
    let payload = URL_SAFE_NO_PAD.encode(serde_json::to_vec(claims).ok()?);
    let signed = format!("{header}.{payload}");
    let key = key_pair(key)?;
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), signed.as_bytes(), &mut signature).ok()?;
    Some(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(&signature)))
}

fn key_pair(pem: &str) -> Option<RsaKeyPair> {
    match PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()? {
        PrivateKeyDer::Pkcs1(key) => RsaKeyPair::from_der(key.secret_pkcs1_der()).ok(),
        key => RsaKeyPair::from_pkcs8(key.secret_der()).ok(),
    }
}
