//! Which team owns a cached call result.
//!
//! A team has no id type of its own: it is identified by the `TokenId` of its first token. If token 7 joins
//! the team of token 3, both act as team 3, even after token 3 is revoked.
//!
//! Teams were introduced by the log version [`LogVersion::TEAMS`]. Permits granted before that upgrade belong
//! to no team. Teams whose tokens predate it keep sharing their cached results, because one service may
//! invalidate results that another service stores.

use crate::{
    Limiter,
    model::{Acquire, CoalesceKey, LogVersion, TokenId},
};

impl Limiter {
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
