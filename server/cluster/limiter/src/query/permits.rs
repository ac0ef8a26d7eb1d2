//! Who holds a permit, and what has become of a request. The leader uses this to authorise commands, and to
//! watch workers.

use super::View;
use crate::model::{
    Acquire, CommandError, Label, LogVersion, Nanos, PermitId, Report, ResourceName, SessionId, TokenId,
    session,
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

impl View<'_> {
    /// Whether a permit of that id was ever granted.
    pub fn was_granted(&self, permit: PermitId) -> bool {
        self.limiter.permits.was_granted(permit)
    }

    /// The holder of a permit, or `None` if the permit is no longer stored.
    pub fn holder(&self, permit: PermitId) -> Option<Holder> {
        let permit = self.limiter.permits.get(permit)?;
        Some(Holder {
            resource: permit.resource.clone(),
            consumer: permit.consumer.clone(),
            team: permit.team,
        })
    }

    /// The holder of a recently released permit, if its resource still remembers it for late reports.
    pub fn former_holder(&self, resource: &ResourceName, permit: PermitId) -> Option<Holder> {
        let call = self.limiter.resources.get(resource)?.permits.released(permit)?;
        Some(Holder { resource: resource.clone(), consumer: call.consumer.clone(), team: call.team })
    }

    /// Whether the permit was granted before the upgrade to [`LogVersion::TEAMS`]. Always true until that
    /// upgrade.
    pub fn predates_teams(&self, permit: PermitId) -> bool {
        self.limiter.log_version < LogVersion::TEAMS || self.limiter.permits.is_from_before_teams(permit)
    }

    /// Whether the permit's slots should be reclaimed if `session` stops sending heartbeats. A permit belongs
    /// to the session if its request id starts with the session's id, and comes from the same `team`.
    pub fn follows_session(&self, id: PermitId, team: Option<TokenId>, session: &SessionId) -> bool {
        let Some(permit) = self.limiter.permits.table().live(id, self.now.cluster) else { return false };
        let Some(request_id) = &permit.request_id else { return false };
        // Exclude coalesced calls. Their lease also acts as a lock, which keeps identical requests from
        // repeating the call.
        let has_only_slots = permit.leased && !permit.slots.is_empty() && permit.coalesce_key.is_none();
        has_only_slots && request_id.token() == team && request_id.as_str().starts_with(session.as_str())
    }

    /// How much time the worker has left to send the permit's call. The deadline is the time of the grant
    /// plus the resource's dispatch tolerance, or plus [`session::SEND_WITHIN`] if that is longer.
    pub fn time_to_send(&self, id: PermitId) -> Option<Nanos> {
        let permit = self.limiter.permits.table().get(id)?;
        let tolerance = self.limiter.resources.get(&permit.resource)?.definition().dispatch_tolerance;
        Some((permit.granted_at + tolerance.max(session::SEND_WITHIN)).since(self.now.cluster))
    }

    /// Whether the request is a retry that must wait for its call's earlier tries.
    pub fn waits_for_tries(&self, acquire: &Acquire) -> bool {
        self.limiter.retry_waits_for(acquire, self.now.cluster).is_some()
    }

    /// Checks that a report names its key, which a resource with keys requires if the permit is no longer
    /// stored.
    pub fn check_without_permit(&self, report: &Report) -> Result<(), CommandError> {
        self.limiter.check_without_permit(report)
    }

    /// Whether an open permit was granted under the request's id, so that the request will be replayed and
    /// debit nothing.
    pub fn is_repeated(&self, acquire: &Acquire) -> bool {
        self.limiter.earlier_grant(acquire, self.now.cluster).is_some()
    }
}
