//! Whose permits and shared results are. The leader checks by it what a token may do, before a command enters the log.
//!
//! Permits from before [`LogVersion::TEAMS`] belong to no team in particular, as they did then. The teams of the tokens from then
//! keep sharing their results, because one service may invalidate what another stores.

use super::Limiter;
use crate::{
    log_version::LogVersion,
    model::{Acquire, CoalesceKey, Label, PermitId, ResourceName, TokenId},
};

/// Who was granted a permit, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The permit's resource.
    pub resource: ResourceName,
    /// The consumer that requested it.
    pub consumer: Label,
    /// The team of the request's token, if it had one.
    pub team: Option<TokenId>,
}

impl Limiter {
    /// The holder of a permit that is remembered.
    pub fn holder(&self, permit: PermitId) -> Option<Holder> {
        let permit = self.permits.get(permit)?;
        Some(Holder {
            resource: permit.resource.clone(),
            consumer: permit.consumer.clone(),
            team: permit.token,
        })
    }

    /// The holder of a released permit, while its resource remembers the call for reports.
    pub fn former_holder(&self, resource: &ResourceName, permit: PermitId) -> Option<Holder> {
        let call = self.resources.get(resource)?.released.get(permit)?;
        Some(Holder { resource: resource.clone(), consumer: call.consumer.clone(), team: call.team })
    }

    /// Whether the permit was granted, or would be, before permits belonged to teams.
    pub fn predates_teams(&self, permit: PermitId) -> bool {
        self.rules < LogVersion::TEAMS || Some(permit) <= self.last_before_teams
    }

    /// The team, if its results are its own. The older teams share theirs with each other, and with callers without a token.
    pub(super) fn result_owner(&self, team: TokenId) -> Option<TokenId> {
        (self.rules >= LogVersion::TEAMS && Some(team) > self.last_token_before_teams).then_some(team)
    }

    /// The key under which the request is coalesced.
    pub(super) fn call_key(&self, acquire: &Acquire) -> Option<CoalesceKey> {
        let key = acquire.coalesce_key.as_ref()?;
        let owner = acquire.token.and_then(|team| self.result_owner(team));
        Some(owner.map_or_else(|| key.clone(), |team| key.of_team(team)))
    }
}
