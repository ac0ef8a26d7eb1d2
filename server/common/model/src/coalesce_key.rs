//! Coalesce keys: names that clients give to vendor calls, so that identical requests can share one call.

use std::{fmt, sync::Arc};

use minicbor::{Decode, Decoder, Encode, Encoder};

use super::{BadName, TokenId, name::no_control_characters};

/// Separates the id of the team from the client's text in a coalesce key. Clients cannot send it,
/// because it is a control character.
const SEPARATOR: char = '\n';

/// Identifies requests for the same vendor call within a resource, for example `contact/42` or the id of an
/// event. Each team has its own namespace. The team is stored as a prefix and not as a field to keep the type
/// small, because every permit has room for a coalesce key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoalesceKey(Arc<str>);

impl CoalesceKey {
    /// The maximum length of the coalesce key that a client sends, in bytes.
    pub const MAX_BYTES: usize = 256;

    /// Validates a coalesce key that a client sent.
    pub fn new(text: &str) -> Result<CoalesceKey, BadName> {
        check(text).map(|()| CoalesceKey(text.into()))
    }

    /// Returns this coalesce key in the namespace of `team`.
    pub fn of_team(&self, team: TokenId) -> CoalesceKey {
        CoalesceKey(format!("{}{SEPARATOR}{self}", team.0).into())
    }

    /// The team that the coalesce key belongs to, if any.
    pub fn team(&self) -> Option<TokenId> {
        let (team, _text) = self.0.split_once(SEPARATOR)?;
        team.parse().ok().map(TokenId)
    }

    /// The coalesce key as the client sent it, without the prefix that names the client's team.
    pub fn as_str(&self) -> &str {
        without_team(&self.0)
    }
}

fn without_team(key: &str) -> &str {
    key.split_once(SEPARATOR).map_or(key, |(_, text)| text)
}

fn check(text: &str) -> Result<(), BadName> {
    match text.len() {
        0 => Err(BadName::Empty),
        1..=CoalesceKey::MAX_BYTES => no_control_characters(text),
        length => Err(BadName::TooLong { length, max: CoalesceKey::MAX_BYTES }),
    }
}

impl fmt::Display for CoalesceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl<C> Encode<C> for CoalesceKey {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.str(&self.0)?.ok()
    }
}

impl<'b, C> Decode<'b, C> for CoalesceKey {
    fn decode(d: &mut Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        let key = d.str()?;
        check(without_team(key)).map_err(|e| minicbor::decode::Error::message(e.to_string()))?;
        Ok(CoalesceKey(key.into()))
    }
}
