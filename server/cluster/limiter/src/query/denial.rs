//! Lets the leader refuse a request without writing to the Raft log, because such a request changes nothing.

use std::ops::RangeInclusive;

use super::View;
use crate::{
    model::{Acquire, CommandOutcome, CommandResult},
    permits::{DebitPlan, Decision},
};

impl View<'_> {
    /// Returns the denial or error for a request that needs no log entry,
    /// or else `None`.
    ///
    /// Four outcomes debit nothing, but still need a log entry:
    ///
    /// * Any outcome for a resource that must first be created from its template, or updated after the
    ///   template has changed.
    /// * A retry that gets its earlier permit. Only the log proves that this node still leads and that the
    ///   lease is still valid. The entry also records that the client has the permit, so that it is not
    ///   released as undelivered.
    /// * A cached result, because it may have been invalidated through another leader.
    /// * An error for too many counters or leases, because only the grant detects it, after dropping idle
    ///   counters.
    ///
    /// Never call this for a retried request, or before the leader has applied a log entry of its own term.
    /// In both cases, an entry that is not applied yet could change the answer.
    pub fn denial_or_error(&self, acquire: &Acquire) -> Option<CommandResult> {
        self.denial_or_error_among(acquire, acquire.choices())
    }

    /// Considers only these resources: 0 is the request's own, and 1 its first alternative.
    pub(crate) fn denial_or_error_among(
        &self,
        acquire: &Acquire,
        among: RangeInclusive<u32>,
    ) -> Option<CommandResult> {
        match self.limiter.has_current_instances(acquire, self.now) {
            Ok(true) => {}
            // A resource must first be created from its template, or updated.
            Ok(false) => return None,
            Err(no_room_for_instance) => return Some(Err(no_room_for_instance)),
        }
        match self.limiter.decide(acquire, among, self.now, &mut DebitPlan::default()) {
            Ok(Decision::Replay(_) | Decision::Share(_) | Decision::Grant) => None,
            Ok(Decision::Deny(denial)) => Some(Ok(CommandOutcome::Denied(denial))),
            Err(rejection) => Some(Err(rejection)),
        }
    }
}
