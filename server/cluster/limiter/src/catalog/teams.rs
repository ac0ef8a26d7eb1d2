//! Which team owns a permit or a cached call result. The leader uses this to authorise a command before
//! it enters the log.
//!
//! A team has no id type of its own: it is identified by the `TokenId` of its first token. If token 7 joins
//! the team of token 3, both act as team 3, even after token 3 is revoked.
//!
//! Teams were introduced by the log version [`LogVersion::TEAMS`]. Permits granted before that upgrade belong
//! to no team. Teams whose tokens predate it keep sharing their cached results, because one service may
//! invalidate results that another service stores.

use crate::{
    Limiter,
    model::{Acquire, CoalesceKey, Label, LogVersion, PermitId, ResourceName, TokenId},
};

/// The resource of a permit, and the consumer and team that requested it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The permit's resource.
    pub resource: ResourceName,
    /// The consumer that requested the permit.
    pub consumer: Label,
    /// The requester's team, identified by the id of that team's first token. `None` if the request had no
    /// token.
    pub team: Option<TokenId>,
}

impl Limiter {
    /// The holder of a permit, or `None` if the permit is no longer stored.
    pub fn holder(&self, permit: PermitId) -> Option<Holder> {
        let permit = self.permits.get(permit)?;
        Some(Holder {
            resource: permit.resource.clone(),
            consumer: permit.consumer.clone(),
            team: permit.team,
        })
    }

    /// The holder of a recently released permit, if its resource still remembers it for late reports.
    pub fn former_holder(&self, resource: &ResourceName, permit: PermitId) -> Option<Holder> {
        let call = self.resources.get(resource)?.released.get(permit)?;
        Some(Holder { resource: resource.clone(), consumer: call.consumer.clone(), team: call.team })
    }

    /// Whether the permit was granted before the upgrade to [`LogVersion::TEAMS`]. Always true until that
    /// upgrade.
    pub fn predates_teams(&self, permit: PermitId) -> bool {
        self.log_version < LogVersion::TEAMS || self.last_before_teams.is_some_and(|last| permit <= last)
    }

    /// Returns the team if its cached call results are private. Returns `None` for teams created before
    /// [`LogVersion::TEAMS`], which share results with each other and with callers without a token.
    pub(crate) fn result_owner(&self, team: TokenId) -> Option<TokenId> {
        // Token ids only grow, so a team is new if its id is above that of the last token from before the
        // upgrade.
        let is_created_after_upgrade = self.last_token_before_teams.is_none_or(|last| team > last);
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
