//! Coalescing: of several requests with the same coalesce key, one makes the vendor call and the others share
//! its result. Also defines how long results are cached, and how they are invalidated.

use std::sync::Arc;

use minicbor::{Decode, Decoder, Encode, Encoder};

use super::{CoalesceKey, CoalesceKeyPrefix, Nanos, ResourceName, TokenId};

/// The default lease of a permit that has a coalesce key but no slot of a concurrency limit. It needs a
/// lease, because identical requests wait for its result. The public API documents this value.
pub const COALESCED_LEASE_DEFAULT: Nanos = Nanos::from_secs(60);

/// How long a permit with a coalesce key and no slots still blocks other callers after its lease ends, in
/// case the holder's clock runs slow. Equal to the default grace of a slot. The public API documents this
/// value.
pub const COALESCED_GRACE: Nanos = Nanos::from_secs(5);

/// The result of a vendor call, to be shared with other requests that have the same coalesce key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CallResult {
    /// The result, in any format that the clients agree on. May be empty.
    #[n(0)]
    pub bytes: ResultBytes,
    /// How long the result is cached: [`CallResult::TTL_MIN`] to [`CallResult::TTL_MAX`].
    #[n(1)]
    pub ttl: Nanos,
}

impl CallResult {
    /// The minimum and default time for which a result is cached.
    ///
    /// Requests that wait for the result read it from this cache. The time must be long enough for them to
    /// find a new leader first.
    pub const TTL_MIN: Nanos = Nanos::from_secs(5);
    /// The maximum time for which a result is cached.
    ///
    /// It exceeds the time for which vendors resend an unacknowledged webhook, so the cache can be used to
    /// detect duplicate webhooks.
    pub const TTL_MAX: Nanos = Nanos::from_secs(30 * 24 * 3600);
    /// The maximum time for which a result is cached while the cluster still follows the rules of an older
    /// release.
    pub const LEGACY_TTL_MAX: Nanos = Nanos::from_secs(7 * 24 * 3600);
}

/// A result of at most [`ResultBytes::MAX`] bytes. Clones share the buffer, because many requests may receive
/// the result at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResultBytes(Arc<[u8]>);

/// The error for a result that is longer than [`ResultBytes::MAX`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("is {length} bytes long, at most {max} are allowed", max = ResultBytes::MAX)]
pub struct ResultTooLong {
    /// The length of the rejected result, in bytes.
    pub length: usize,
}

impl ResultBytes {
    /// The maximum size of a result in bytes. Results are meant for small records, not for documents.
    pub const MAX: usize = 16 << 10;

    /// Copies `bytes` into a result. Fails if there are more than [`ResultBytes::MAX`].
    pub fn new(bytes: &[u8]) -> Result<ResultBytes, ResultTooLong> {
        match bytes.len() {
            0..=Self::MAX => Ok(ResultBytes(bytes.into())),
            length => Err(ResultTooLong { length }),
        }
    }

    /// The bytes of the result.
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

impl<C> Encode<C> for ResultBytes {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.bytes(&self.0)?.ok()
    }
}

impl<'b, C> Decode<'b, C> for ResultBytes {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        Self::new(d.bytes()?).map_err(|e| minicbor::decode::Error::message(e.to_string()))
    }
}

/// The result of a call that another request with the same coalesce key has made.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SharedResult {
    /// The result that the permit's holder stored.
    #[n(0)]
    pub bytes: ResultBytes,
    /// The time since the result was stored.
    #[n(1)]
    pub age: Nanos,
}

/// Invalidate cached results. Also invalidates the results of calls in flight, because these calls may have
/// read outdated data.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct InvalidateResults {
    /// The resource whose results are invalidated.
    #[n(0)]
    pub resource: ResourceName,
    /// The coalesce keys whose results are invalidated.
    #[n(1)]
    pub keys: CoalesceKeys,
    /// If set, only the results that this team can read are invalidated. Otherwise, the results of all
    /// teams are.
    #[n(2)]
    pub team: Option<TokenId>,
}

/// A selection of a resource's coalesce keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CoalesceKeys {
    /// Exactly this coalesce key.
    #[n(0)]
    One(#[n(0)] CoalesceKey),
    /// All coalesce keys with this prefix.
    #[n(1)]
    WithPrefix(#[n(0)] CoalesceKeyPrefix),
}

impl CoalesceKeys {
    /// Whether the selection includes this coalesce key, regardless of the team that it belongs to.
    pub fn contain(&self, key: &CoalesceKey) -> bool {
        match self {
            CoalesceKeys::One(one) => one.as_str() == key.as_str(),
            CoalesceKeys::WithPrefix(prefix) => key.as_str().starts_with(prefix.as_str()),
        }
    }
}
