//! Tokens: what a client may do, and on which resources.

use std::{collections::BTreeMap, fmt, sync::Arc};

use minicbor::{Decode, Decoder, Encode, Encoder};

use super::{Label, LimitName, ResourceName, ResourcePattern, WallTime};

/// The name of a token. Named as limits are.
pub type TokenName = LimitName;

/// Identifies a token, for ever: the count of tokens ever created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct TokenId(#[n(0)] pub u64);

/// A credential of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Token {
    /// For people; no two tokens have the same.
    #[n(0)]
    pub name: TokenName,
    /// What its bearer shows.
    #[n(1)]
    pub proof: Credential,
    /// What it allows.
    #[n(2)]
    pub permissions: Permissions,
    /// On which resources; at least one.
    #[n(3)]
    pub resources: Vec<ResourcePattern>,
    /// As which consumers permits are requested; empty: as any.
    #[n(4)]
    pub consumers: Vec<Label>,
    /// From then on it allows nothing.
    #[n(5)]
    pub ends_at: Option<WallTime>,
    /// How much its bearer may take of what all share, such as leases or places in the waiting queue: 1 to 100 percent.
    #[n(6)]
    pub share_percent: u32,
}

/// What the bearer of a token shows.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Credential {
    /// A secret of which only the hash is known.
    #[n(0)]
    Secret(#[n(0)] SecretHash),
    /// A certificate for this name, which an authority of the port has signed.
    #[n(1)]
    Certificate(#[n(0)] Label),
}

/// SHA-256 of a random secret.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct SecretHash(#[cbor(n(0), with = "minicbor::bytes")] pub [u8; 32]);

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash(…)")
    }
}

/// What a token allows on its resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Permissions {
    /// To acquire, keep, report and release permits.
    #[n(0)]
    pub permits: bool,
    /// To read definitions and figures.
    #[n(1)]
    pub reading: bool,
    /// To change resources; with all resources, also members and tokens.
    #[n(2)]
    pub administration: bool,
}

impl Token {
    /// The most tokens of a cluster.
    pub const MAX: usize = 10_000;

    /// The most resource patterns, and the most consumers, of a token.
    pub const ENTRIES_MAX: usize = 100;

    /// The share of a token for which none is stated: no token can take all, and most never notice.
    pub const SHARE_PERCENT_DEFAULT: u32 = 25;

    /// Its share of something of which there is so much.
    pub fn share_of(&self, all: u64) -> u64 {
        (all / 100 * u64::from(self.share_percent)).max(1)
    }

    /// Whether it is about this resource.
    pub fn covers(&self, resource: &ResourceName) -> bool {
        self.resources.iter().any(|pattern| pattern.matches(resource))
    }

    /// Whether it is about all resources that there are and will be.
    pub fn covers_everything(&self) -> bool {
        self.resources.iter().any(|pattern| pattern.as_str() == "**")
    }

    /// Whether it may request permits as this consumer.
    pub fn speaks_for(&self, consumer: &Label) -> bool {
        self.consumers.is_empty() || self.consumers.contains(consumer)
    }

    /// Whether it has ended.
    pub fn has_ended(&self, now: WallTime) -> bool {
        self.ends_at.is_some_and(|end| end <= now)
    }
}

/// What the tokens of a cluster share, and what is refused once a token has taken its share. Of the rest the oldest goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TokenQuota {
    /// Permits with a lease.
    #[n(0)]
    Leases,
    /// The memory of counters.
    #[n(1)]
    CounterBytes,
    /// Resources that it created.
    #[n(2)]
    Resources,
}

impl fmt::Display for TokenQuota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TokenQuota::Leases => "permits with a lease",
            TokenQuota::CounterBytes => "bytes of counters",
            TokenQuota::Resources => "resources",
        })
    }
}

/// All tokens of the cluster. Copies share them: the whole table is copied for a change, which is rare.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tokens(Arc<TokenTable>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct TokenTable {
    /// The last id given.
    #[n(0)]
    created: u64,
    #[n(1)]
    by_id: BTreeMap<TokenId, Token>,
}

impl Tokens {
    /// The token of this id, unless it was revoked.
    pub fn get(&self, id: TokenId) -> Option<&Token> {
        self.0.by_id.get(&id)
    }

    /// All of them, the oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (TokenId, &Token)> {
        self.0.by_id.iter().map(|(id, token)| (*id, token))
    }

    /// Whether these are the same copy: then nothing has changed.
    pub fn is_same_copy(&self, other: &Tokens) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The id of the token of this name.
    pub fn named(&self, name: &TokenName) -> Option<TokenId> {
        self.iter().find(|(_, token)| token.name == *name).map(|(id, _)| id)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.by_id.len()
    }

    pub(crate) fn never_were(&self) -> bool {
        self.0.created == 0
    }

    pub(crate) fn insert(&mut self, token: Token) -> TokenId {
        let table = Arc::make_mut(&mut self.0);
        table.created += 1;
        let id = TokenId(table.created);
        table.by_id.insert(id, token);
        id
    }

    pub(crate) fn remove(&mut self, id: TokenId) {
        Arc::make_mut(&mut self.0).by_id.remove(&id);
    }
}

impl<C> Encode<C> for Tokens {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        self.0.encode(e, ctx)
    }
}

impl<'b, C> Decode<'b, C> for Tokens {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Self, minicbor::decode::Error> {
        TokenTable::decode(d, ctx).map(|table| Tokens(Arc::new(table)))
    }
}
