//! Creates and revokes access tokens. Permissions are checked before a command enters the log, so every
//! logged command is already authorised.
//!
//! A team has no id type of its own: it is identified by the `TokenId` of its first token. If token 7 joins
//! the team of token 3, both act as team 3, even after token 3 is revoked.
//!
//! Teams were introduced by the log version [`LogVersion::TEAMS`]. Permits granted before that upgrade belong
//! to no team. Teams whose tokens predate it keep sharing their cached results, because one service may
//! invalidate results that another service stores.

use crate::{
    Limiter,
    model::{
        Acquire, CoalesceKey, CommandError, CommandOutcome, CommandResult, LogVersion, Nanos, Token, TokenId,
        TokenName,
    },
};

impl Limiter {
    /// Creates a token. An expired token gives up its name and its room in the table. Otherwise it stays for
    /// a week, so that alerts can name the service that still presents it.
    pub(crate) fn create_token(&mut self, token: &Token) -> CommandResult {
        let may_keep =
            self.log_version >= LogVersion::EXPIRED_TOKENS_STAY && self.catalog.tokens.count() < Token::MAX;
        let week_ago = self.now.before(Nanos::from_secs(7 * 86_400)).wall;
        let mut ended = Vec::new();
        for (id, other) in self.catalog.tokens.iter() {
            let collides = other.name == token.name || other.proof == token.proof;
            if other.has_ended(if may_keep && !collides { week_ago } else { self.now.wall }) {
                ended.push(id);
            } else if collides {
                return Err(CommandError::TokenExists);
            }
        }
        if self.catalog.tokens.count() - ended.len() >= Token::MAX {
            return Err(CommandError::TooManyTokens { max: Token::MAX as u64 });
        }

        for id in ended {
            self.catalog.tokens.remove(id);
        }
        Ok(CommandOutcome::TokenCreated(self.catalog.tokens.insert(token.clone())))
    }

    pub(crate) fn revoke_token(&mut self, name: &TokenName) -> CommandResult {
        let id = self.catalog.tokens.named(name).ok_or(CommandError::TokenNotFound)?;
        self.catalog.tokens.remove(id);
        Ok(CommandOutcome::TokenRevoked)
    }

    pub(crate) fn set_tokens_required(&mut self, are_required: bool) -> CommandOutcome {
        self.catalog.tokens.set_required(are_required);
        CommandOutcome::TokensRequired(are_required)
    }

    /// How much a team may use of a cluster-wide capacity, such as leases, whose total is `total`. A
    /// caller without a token may use all of it.
    pub(crate) fn share(&self, team: Option<TokenId>, total: u64) -> u64 {
        team.and_then(|team| self.catalog.tokens.newest_of(team)).map_or(total, |token| token.share_of(total))
    }

    /// Returns the team if its cached call results are private. Returns `None` for teams created before
    /// [`LogVersion::TEAMS`], which share results with each other and with callers without a token.
    pub(crate) fn result_owner(&self, team: TokenId) -> Option<TokenId> {
        // Token ids only grow, so a team is new if its id is above that of the last token from before the
        // upgrade.
        let is_created_after_upgrade = self.catalog.last_token_before_teams.is_none_or(|last| team > last);
        (self.log_version >= LogVersion::TEAMS && is_created_after_upgrade).then_some(team)
    }

    /// The request's coalesce key, if it has one. If the team's
    /// results are private, the key is prefixed with the team's id, so that it matches no other team's keys.
    pub(crate) fn team_coalesce_key(&self, acquire: &Acquire) -> Option<CoalesceKey> {
        let key = acquire.coalesce_key.as_ref()?;
        match acquire.team.and_then(|team| self.result_owner(team)) {
            Some(team) => Some(key.of_team(team)),
            None => Some(key.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        Command, Limiter, LogVersion,
        model::{
            ClusterTime, CommandError, CommandOutcome, Credential, Permissions, ResourceName,
            ResourcePattern, SecretHash, Stamp, Token, TokenId, TokenName, WallTime,
        },
    };

    fn token(name: &str, ends_at: Option<i64>) -> Token {
        Token {
            name: TokenName::new(name).unwrap(),
            proof: Credential::Secret(SecretHash([name.len() as u8; 32])),
            permissions: Permissions { permits: true, ..Permissions::default() },
            resources: vec![ResourcePattern::new("acme/**").unwrap()],
            consumers: vec![],
            ends_at: ends_at.map(WallTime),
            share_percent: Token::SHARE_PERCENT_DEFAULT,
            team: None,
        }
    }

    #[test]
    fn a_token_name_can_be_reused_after_the_token_is_revoked_or_expires() {
        let mut limiter = Limiter::new(LogVersion::LATEST);
        let apply_at = |limiter: &mut Limiter, wall: i64, command: Command| {
            let mut answers =
                limiter.apply(Stamp { cluster: ClusterTime(0), wall: WallTime(wall) }, &[command]).results;
            answers.remove(0)
        };
        let expiry = 9;
        let create = |token| Command::CreateToken(Box::new(token));
        let revoke = |name| Command::RevokeToken(TokenName::new(name).unwrap());
        assert_eq!(
            apply_at(&mut limiter, 1, create(token("sync", Some(expiry)))),
            Ok(CommandOutcome::TokenCreated(TokenId(1)))
        );
        assert_eq!(
            apply_at(&mut limiter, expiry - 1, create(token("sync", None))),
            Err(CommandError::TokenExists)
        );
        assert_eq!(
            apply_at(&mut limiter, expiry, create(token("sync", None))),
            Ok(CommandOutcome::TokenCreated(TokenId(2)))
        );
        assert_eq!(apply_at(&mut limiter, expiry, revoke("sync")), Ok(CommandOutcome::TokenRevoked));
        assert_eq!(limiter.view().tokens().count(), 0);
        assert_eq!(apply_at(&mut limiter, expiry, revoke("sync")), Err(CommandError::TokenNotFound));
        // Ids are never reused, so a new token does not inherit the permits of a revoked token.
        assert_eq!(
            apply_at(&mut limiter, expiry, create(token("sync", None))),
            Ok(CommandOutcome::TokenCreated(TokenId(3)))
        );
        assert_eq!(Limiter::decode(&limiter.encode()).unwrap(), limiter);
    }

    #[test]
    fn wildcards_match_whole_segments_of_a_resource_name() {
        for (pattern, covered, others) in [
            ("**", &["acme", "acme/a/b"][..], &[][..]),
            ("acme/**", &["acme/a", "acme/a/b"], &["acme", "acmes/a", "zeta/acme/a"]),
            ("acme/*", &["acme/a"], &["acme", "acme/a/b"]),
            ("*/eu", &["acme/eu", "zeta/eu"], &["eu", "acme/us", "a/b/eu"]),
            ("acme/a", &["acme/a"], &["acme/ab", "acme/a/b"]),
        ] {
            let pattern = ResourcePattern::new(pattern).unwrap();
            let matches = |name: &&str| pattern.matches(&ResourceName::new(name).unwrap());
            assert!(covered.iter().all(matches) && !others.iter().any(matches), "{pattern}");
        }
        for wrong in ["", "a//b", "**/a", "a*", "A", "a/***"] {
            assert!(ResourcePattern::new(wrong).is_err(), "{wrong:?}");
        }
    }
}
