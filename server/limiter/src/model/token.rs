//! Tokens: what a client may do, and on which resources.

use std::fmt;

use minicbor::{Decode, Encode};

use super::{Label, LimitName, ResourceName, ResourcePattern, WallTime};

/// The name of a token. Named as limits are.
pub type TokenName = LimitName;

/// Identifies a token, for ever: the count of tokens ever created. A team has the id of its first token ([`Tokens::team`]).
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
    /// The name of its team, if that is not its own. The tokens of a team have the same permits, results and request ids, and one share.
    #[n(7)]
    pub team: Option<TokenName>,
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

    /// The name of its team.
    pub fn team_name(&self) -> &TokenName {
        self.team.as_ref().unwrap_or(&self.name)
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
