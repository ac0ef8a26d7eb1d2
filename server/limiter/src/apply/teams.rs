//! Whose permits and shared results are. The leader checks by it what a token may do, before a command enters the log.
//!
//! Permits from before [`LogVersion::TEAMS`] belong to no team in particular, as they did then. Results from then stay with the token
//! that stored them.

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

    /// The key under which the request is coalesced: that of its team, unless a call or a result from before teams still serves it.
    pub(super) fn call_key(&self, acquire: &Acquire) -> Option<CoalesceKey> {
        let key = acquire.coalesce_key.as_ref()?;
        let Some(team) = acquire.token.filter(|_| self.rules >= LogVersion::TEAMS) else {
            return Some(key.clone());
        };
        let now = self.now.cluster;
        let is_served = self.resources.get(&acquire.resource).is_some_and(|state| {
            state.coalesced.call(key, now).is_some_and(|call| self.predates_teams(call.permit))
                || state.coalesced.result(key, now).is_some_and(|kept| kept.token == Some(team))
        });
        Some(if is_served { key.clone() } else { key.of_team(team) })
    }
}
