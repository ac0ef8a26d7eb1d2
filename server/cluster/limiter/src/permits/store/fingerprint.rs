//! Distinguishes a retry from a different request that reuses the same request id.

use minicbor::{Decode, Encode};

use crate::model::Acquire;

/// A hash that detects whether a retry has the same body as the original request: 128-bit FNV-1a over the
/// request's log encoding. It is not collision-resistant, but a client that crafts a collision only receives
/// its own first permit again.
///
/// A request that sets no new field must keep its encoding, and so its fingerprint, between versions.
/// Replicas of different versions must agree on whether two requests are the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct Fingerprint(#[n(0)] pub(crate) u128);

impl Fingerprint {
    /// Hashes the request as the client sent it, because a retry may pass through a node with another version
    /// or presets.
    pub(crate) fn of(acquire: &Acquire) -> Fingerprint {
        // Start from the standard offset basis of 128-bit FNV.
        let mut hash = Fnv1a(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d);
        match minicbor::encode(&*acquire.as_sent(), &mut hash) {
            Ok(()) => Fingerprint(hash.0),
            // Writing to the hasher cannot fail. Its error type has no values, so the `match` needs no arms.
            Err(e) => match *e.as_write().expect("no type in a request refuses to be encoded") {},
        }
    }
}

struct Fnv1a(u128);

impl minicbor::encode::Write for Fnv1a {
    type Error = std::convert::Infallible;

    fn write_all(&mut self, bytes: &[u8]) -> Result<(), Self::Error> {
        const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
        for &byte in bytes {
            self.0 = (self.0 ^ u128::from(byte)).wrapping_mul(PRIME);
        }
        Ok(())
    }
}
