//! Keeps two proxies from using the same OAuth refresh token, because a vendor may accept each refresh token
//! only once.
//!
//! Here a *grant* is an OAuth authorization, identified by a hash, and not a granted permit. Its first
//! refresh token has version 0, and each replacement has a higher version. Before a proxy refreshes, it
//! *claims* its version for a short time. This table stores the newest version of each grant and the proxy
//! that has it, but never the refresh token itself.

use minicbor::{Decode, Encode};

use crate::{
    collections::CowMap,
    model::{ClusterTime, RefreshClaim, RefreshConflict, TokenId},
};

/// Each claim looks at this many other grants, and removes those that nothing has claimed for
/// `RefreshClaim::KEPT_FOR`.
const CHECKED_PER_CLAIM: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RefreshClaims {
    #[n(0)]
    by_grant: CowMap<u64, NewestVersion>,
    /// The number of stored grants of each team, for enforcing its quota.
    #[n(1)]
    grants_per_team: CowMap<TokenId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct NewestVersion {
    #[n(0)]
    version: u64,
    #[n(1)]
    proxy: String,
    /// Until this time, only `proxy` may use this version.
    #[n(2)]
    claimed_until: ClusterTime,
    /// The team whose quota this record counts against. `None` if it counts against no team.
    #[n(3)]
    team: Option<TokenId>,
}

impl RefreshClaims {
    pub fn is_empty(&self) -> bool {
        self.by_grant.len() == 0
    }

    /// Records that a proxy uses a version of a grant's refresh token. Returns a conflict if a newer version
    /// exists, or if another proxy is using this version.
    ///
    /// A new grant is not recorded if the table, or its team's `quota` of the table, is full.
    pub fn claim(&mut self, claim: &RefreshClaim, quota: u64, now: ClusterTime) -> Option<RefreshConflict> {
        self.sweep(claim.grant, now);
        let conflict = self.conflict_with(claim, now);
        if conflict.is_none() {
            self.replace_record(claim, quota, now);
        }
        conflict
    }

    fn conflict_with(&self, claim: &RefreshClaim, now: ClusterTime) -> Option<RefreshConflict> {
        let known = self.by_grant.get(&claim.grant)?;
        let is_spent = known.version > claim.version;
        let is_claimed_by_another =
            known.version == claim.version && known.proxy != claim.proxy && known.claimed_until > now;
        if is_spent || is_claimed_by_another {
            return Some(RefreshConflict { proxy: known.proxy.clone(), is_spent, version: known.version });
        }
        None
    }

    /// Removes the grant's record, and stores the claim instead if it needs a record and there is room.
    fn replace_record(&mut self, claim: &RefreshClaim, quota: u64, now: ClusterTime) {
        let RefreshClaim { grant, version, proxy, lasts, team, .. } = claim;
        // The grant keeps counting against the team that first recorded it.
        let owner = self.remove(*grant).map_or(*team, |known| known.team);
        let owned_grants = owner.and_then(|owner| self.grants_per_team.get(&owner).copied()).unwrap_or(0);
        let table_has_room = (self.by_grant.len() as u64) < RefreshClaim::GRANTS_MAX;
        // `quota` is that of the claiming team, so it does not apply to another team's grant.
        let is_over_quota = owner == *team && owned_grants >= quota;
        // A claim that lasts no time ends the earlier claim. Version 0 then needs no record, because it has
        // replaced no token.
        let needs_record = *version > 0 || !lasts.is_zero();
        if needs_record && table_has_room && !is_over_quota {
            let newest = NewestVersion {
                version: *version,
                proxy: proxy.clone(),
                claimed_until: now + *lasts,
                team: owner,
            };
            self.by_grant.insert(*grant, newest);
            if let Some(owner) = owner {
                self.grants_per_team.insert(owner, owned_grants + 1);
            }
        }
    }

    /// Removes the expired grants among the next few. Grants are hashes, so the neighbours of a grant are a
    /// random sample.
    fn sweep(&mut self, after: u64, now: ClusterTime) {
        let neighbours = self.by_grant.iter_after(Some(&after)).take(CHECKED_PER_CLAIM);
        let expired = neighbours.filter(|(_, known)| known.claimed_until + RefreshClaim::KEPT_FOR <= now);
        for grant in expired.map(|(grant, _)| *grant).collect::<Vec<_>>() {
            self.remove(grant);
        }
    }

    fn remove(&mut self, grant: u64) -> Option<NewestVersion> {
        let known = self.by_grant.remove(&grant)?;
        // Lower the team's count. A count that falls to zero is not stored again.
        if let Some(team) = known.team
            && let Some(count) = self.grants_per_team.remove(&team)
            && count > 1
        {
            self.grants_per_team.insert(team, count - 1);
        }
        Some(known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Nanos, ResourceName};

    #[test]
    fn oauth_refresh_claims_over_the_team_quota_are_not_recorded_until_older_claims_expire() {
        let mut claims = RefreshClaims::default();
        let quota = 1;
        // Claims version 1. If that was recorded, a claim of version 0 conflicts.
        let mut is_recorded = |grant, team, now| {
            let resource = ResourceName::new("crm").unwrap();
            let team = Some(TokenId(team));
            let claim =
                RefreshClaim { resource, grant, version: 1, proxy: "a".to_owned(), lasts: Nanos::ZERO, team };
            claims.claim(&claim, quota, now);
            claims.claim(&RefreshClaim { version: 0, ..claim }, quota, now).is_some()
        };
        let now = ClusterTime(0);
        let (team, other_team) = (1, 2);
        assert!(is_recorded(9, team, now));
        assert!(!is_recorded(8, team, now));
        assert!(is_recorded(7, other_team, now));
        // A claim of grant 8 checks the grants after it, and so removes the expired grant 9.
        assert!(is_recorded(8, team, now + RefreshClaim::KEPT_FOR));
    }
}
