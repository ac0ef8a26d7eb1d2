//! Generates and hashes token secrets. The cluster stores only the hashes. A secret has 256 random bits, so a
//! fast hash is enough.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use sha2::{Digest, Sha256};
use tollgate_limiter::SecretHash;

/// Prefix of every generated secret. It lets people and secret scanners recognize a leaked secret.
const PREFIX: &str = "tollgate_";

/// Generates a random secret. The user sees it only once.
pub fn generate() -> String {
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>()))
}

/// Returns the SHA-256 hash that the cluster stores instead of the secret.
pub fn hash(secret: &str) -> SecretHash {
    SecretHash(Sha256::digest(secret.as_bytes()).into())
}
