//! Reclaims the concurrency slots of *silent* workers, which have stopped sending heartbeats and may have crashed. The Raft
//! leader watches the heartbeats of each worker's session, and proposes `MarkSilent` and `MarkAlive` commands.
//!
//! These commands only reschedule the freeing of slots. The permit can be renewed and released until its lease ends, because
//! its worker may only be busy.

use crate::{
    apply::Limiter,
    model::{CommandError, CommandOutcome, CommandResult, Nanos, PermitId, SessionId, TokenId},
};

impl Limiter {
    /// Whether the permit's slots should be reclaimed if `session` stops sending heartbeats. A permit belongs to the session if
    /// its request id starts with the session's id, and comes from the same `team` (group of access tokens).
    pub fn follows_session(&self, id: PermitId, team: Option<TokenId>, session: &SessionId) -> bool {
        let Some(permit) = self.permits.live(id, self.now.cluster) else { return false };
        let Some(request_id) = &permit.request_id else { return false };
        // Exclude coalesced calls. Their lease also acts as a lock, which keeps identical requests from repeating the call.
        let has_only_slots = permit.leased && !permit.holds.is_empty() && permit.coalesce_key.is_none();
        has_only_slots && request_id.token() == team && request_id.as_str().starts_with(session.as_str())
    }

    /// How much time the worker has left to send the permit's call. The deadline is the time of the grant plus the resource's
    /// dispatch tolerance, or plus `at_least` if that is longer.
    pub fn time_to_send(&self, id: PermitId, at_least: Nanos) -> Option<Nanos> {
        let permit = self.permits.get(id)?;
        let tolerance = self.resources.get(&permit.resource)?.effective.dispatch_tolerance;
        Some((permit.granted_at + tolerance.max(at_least)).since(self.now.cluster))
    }

    /// Schedules the permit's slots to be freed when its call has probably ended. The limit's `unanswered_hold` setting, if
    /// set, replaces that estimate. Each slot stays taken for at least the limit's `quarantine` setting, a safety delay.
    pub(crate) fn mark_silent(&mut self, id: PermitId) -> CommandResult {
        let now = self.now.cluster;
        let permit = self.live_permit(id)?.clone();
        let state = self.resources.get_mut(&permit.resource).ok_or(CommandError::PermitEnded)?;
        let probable_end = state.record_unanswered_and_estimate_end(&permit, now);
        // Add the rest of the dispatch tolerance (the time allowed for sending), because the worker may wake up and still send
        // the call.
        let time_left_to_send = (permit.granted_at + state.effective.dispatch_tolerance).since(now);
        self.permits.set_silent_since(id, Some(now));
        for hold in self.permits.holds_mut(id).into_iter().flatten() {
            let Some(settings) = state.concurrency_limit_of(hold) else { continue };
            // A `hold` is one slot of the permit. Normally, it stays taken for `kept_for` after the lease ends.
            let regular_free_at = permit.ends_at + hold.kept_for;
            let call_end = match settings.unanswered_hold {
                Some(configured) => now + time_left_to_send + configured,
                None => {
                    probable_end.map_or(regular_free_at, |end| regular_free_at.min(end + time_left_to_send))
                }
            };
            let free_at = call_end.max(now + settings.quarantine);
            // Keep the permit's record until the slot is free, because `unanswered_hold` can outlast the lease.
            hold.kept_for = hold.kept_for.max(free_at.since(permit.ends_at));
            state.keep_until(id, hold, free_at);
        }
        Ok(CommandOutcome::Marked)
    }

    /// Undoes `mark_silent`, so that the permit keeps its slots for its whole lease. A slot that was already reclaimed is not
    /// restored.
    pub(crate) fn mark_alive(&mut self, id: PermitId) -> CommandResult {
        let permit = self.live_permit(id)?.clone();
        let state = self.resources.get_mut(&permit.resource).ok_or(CommandError::PermitEnded)?;
        self.permits.set_silent_since(id, None);
        for hold in &permit.holds {
            state.keep_until(id, hold, permit.ends_at + hold.kept_for);
        }
        Ok(CommandOutcome::Marked)
    }
}
