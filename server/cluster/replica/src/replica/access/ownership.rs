//! Decides which permits a token can access: the permits of its own team, or with the `administration`
//! permission all permits on its resources. Permit ids are sequential and easy to guess, so any other permit
//! is treated as if it had ended and been forgotten.

use tollgate_limiter::{CommandError, HeldSlot, Holder, PermitId, Report, Token, TokenId};

use super::{Access, EarlyReply};

impl Access<'_> {
    /// Checks that the token may renew and release the permit. A rejection may come from outdated state: the
    /// permit may have been granted in a log entry that this node has not applied yet.
    pub fn check_permit(&self, token: &Token, team: TokenId, permit: PermitId) -> Result<(), EarlyReply> {
        let covers_all_consumers = token.consumers.is_empty();
        let is_unrestricted =
            token.covers_everything() && covers_all_consumers && self.ignores_teams(token, permit);
        if is_unrestricted {
            return Ok(());
        }
        match self.holder(permit) {
            Some(holder) if self.can_access(token, team, permit, &holder) => Ok(()),
            _ => Err(rejected(CommandError::PermitEnded)),
        }
    }

    /// Checks a feedback report, and clears its permit id if the token may not access that permit. The
    /// reported vendor response is still processed.
    pub fn check_report(&self, token: &Token, team: TokenId, report: &mut Report) -> Result<(), EarlyReply> {
        let Some(permit) = report.permit else { return Ok(()) };
        let limiter = self.machine.limiter();
        // If the resource is unknown too, the report passes here, and fails when it is applied.
        if !limiter.view().was_granted(permit) && limiter.view().has_resource(&report.resource) {
            return Err(rejected(CommandError::PermitNotFound));
        }
        // A resource may remember the holder of a released permit for late reports.
        let holder = self.holder(permit).or_else(|| limiter.view().former_holder(&report.resource, permit));
        if holder.is_some_and(|holder| !self.can_access(token, team, permit, &holder)) {
            // Without its permit, the report must itself name the vendor's API key, if the resource has keys.
            limiter.view().check_without_permit(report).map_err(rejected)?;
            report.permit = None;
        }
        Ok(())
    }

    /// In a list of held slots, hides the ids of the permits that the asking token cannot access. The slots
    /// stay listed, because they are part of the resource's usage. A caller without a token sees all ids.
    pub fn hide_foreign_permits(&self, held: &mut [HeldSlot], caller_token: Option<TokenId>) {
        let Some(id) = caller_token else { return };
        let limiter = self.machine.limiter();
        let token = limiter.view().tokens().get(id);
        let team = limiter.view().tokens().team(id);
        for slot in held {
            if token.is_some_and(|token| self.ignores_teams(token, slot.permit)) {
                continue;
            }
            let is_own = limiter.view().holder(slot.permit).is_some_and(|holder| holder.team == Some(team));
            if !is_own {
                slot.hide_permit();
            }
        }
    }

    fn can_access(&self, token: &Token, team: TokenId, permit: PermitId, holder: &Holder) -> bool {
        token.covers(&holder.resource)
            && token.allows_consumer(&holder.consumer)
            && (holder.team == Some(team) || self.ignores_teams(token, permit))
    }

    /// Whether the token may access the permit regardless of which team owns it. That holds for
    /// administrators, and for permits that were granted before the cluster was upgraded to a version with
    /// teams.
    fn ignores_teams(&self, token: &Token, permit: PermitId) -> bool {
        token.permissions.administration || self.machine.limiter().view().predates_teams(permit)
    }

    /// Returns the holder of a permit that is live or was recently released.
    fn holder(&self, permit: PermitId) -> Option<Holder> {
        self.machine.limiter().view().holder(permit).or_else(|| self.releases.holder(permit).cloned())
    }
}

/// Builds a rejection that looks like an ordinary error from the limiter.
fn rejected(error: CommandError) -> EarlyReply {
    // The call itself succeeds (`Ok`), and its reply carries the error.
    Box::new(Ok(Err(error).into()))
}
