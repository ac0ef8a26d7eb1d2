//! Authorises calls that carry an access token. Any node authenticates the caller, but only the leader
//! authorises the call, because only the leader is sure to know all acknowledged revocations. The exception
//! is a work report, which only feeds the metrics.
//!
//! A caller learns nothing about objects that its token does not cover. A call that names such a resource is
//! rejected whether or not the resource exists. Permits of unrelated tokens are treated as ended
//! ([`ownership`]).
//!
//! The checks also modify the call: they fill in the caller's
//! team, and narrow listings to the resources that the token covers.

mod ownership;

use std::sync::Arc;

use tollgate_history::ReleaseCache;
use tollgate_limiter::{Acquire, Command, Release, Renew, ResourceName, Token, TokenId, WallTime};

use crate::{
    call::{Call, Permission, Query, ReplicaError, Reply},
    machine::Machine,
};

/// The reply to a call that failed authorisation. It is `Ok` where the rejection must look like an ordinary
/// result, such as "this permit has ended".
pub type EarlyReply = Box<Result<Reply, ReplicaError>>;

/// The state from which calls are authorised.
pub struct Access<'a> {
    pub machine: &'a Machine,
    pub releases: &'a ReleaseCache,
}

impl Access<'_> {
    /// Authorises a call for the token `id`. Returns the call, restricted to the token's scope, or the reply
    /// that rejects it.
    pub fn authorise(&self, id: TokenId, mut call: Call, now: WallTime) -> Result<Call, EarlyReply> {
        let token = self.valid_token(id, now).ok_or_else(|| Box::new(Err(ReplicaError::TokenEnded)))?;
        let team = self.machine.limiter().view().tokens().team(id);
        self.check_and_restrict_call(token, team, &mut call)?;
        tag_with_team(team, &mut call);
        Ok(call)
    }

    /// Returns the token, unless it was revoked or has expired.
    fn valid_token(&self, id: TokenId, now: WallTime) -> Option<&Token> {
        self.machine.limiter().view().tokens().get(id).filter(|token| !token.has_ended(now))
    }

    /// Checks the token's permissions, and restricts the call to the token's team and resources.
    fn check_and_restrict_call(
        &self,
        token: &Token,
        team: TokenId,
        call: &mut Call,
    ) -> Result<(), EarlyReply> {
        use Permission::{Administration, Permits};
        match call {
            Call::Command { command, .. } => self.check_and_restrict_command(token, team, command),
            Call::Query(query) => check_and_restrict_query(token, team, query),
            Call::Heartbeat(_) => check_permission(token, Permits),
            Call::CountWork(work) => check_on_resource(token, Permits, &work.resource),
            Call::ReportProxy(report) => report
                .upstreams
                .iter()
                .try_for_each(|upstream| check_on_resource(token, Permits, &upstream.resource)),
            Call::AskProxies(request) => check_on_resource(token, Administration, &request.resource),
            // `OfActor` and `OfToken` wrap another call, and state who makes it.
            Call::AddMember(_)
            | Call::Admit(_)
            | Call::MoveMember(_)
            | Call::RemoveMember(_)
            | Call::TransferLeadership(_)
            | Call::RegisterIncarnation { .. }
            | Call::OfActor { .. }
            | Call::OfToken { .. } => check_cluster_wide(token, Administration),
        }
    }

    fn check_and_restrict_command(
        &self,
        token: &Token,
        team: TokenId,
        command: &mut Command,
    ) -> Result<(), EarlyReply> {
        use Permission::{Administration, Permits};
        match command {
            Command::Acquire(acquire) => check_acquire(token, acquire),
            Command::Renew(Renew { permit, .. }) | Command::Release(Release { permit, .. }) => {
                check_permission(token, administration_or_permits(token))?;
                self.check_permit(token, team, *permit)
            }
            Command::Report(report) => {
                report.team = Some(team);
                check_on_resource(token, Permits, &report.resource)?;
                self.check_report(token, team, report)
            }
            Command::InvalidateResults(request) => {
                // Drop only the team's own cached results, unless the caller is an administrator.
                request.team = (!token.permissions.administration).then_some(team);
                check_on_resource(token, administration_or_permits(token), &request.resource)
            }
            Command::WatchCache(request) => {
                request.team = Some(team);
                check_on_resource(token, administration_or_permits(token), &request.resource)
            }
            Command::ReportWrite(report) => {
                report.team = Some(team);
                check_on_resource(token, administration_or_permits(token), &report.resource)
            }
            Command::ClaimRefresh(claim) => {
                claim.team = Some(team);
                check_on_resource(token, Permits, &claim.resource)
            }
            Command::CreateResource(resource, _) => check_administers(token, &resource.name),
            Command::UpdateResource(update) => check_administers(token, &update.resource.name),
            Command::DeleteResource(delete) => check_administers(token, &delete.name),
            Command::PauseResource(request) => check_administers(token, &request.resource),
            Command::ResumeResource(request) => check_administers(token, &request.resource),
            Command::ResetResource(request) => check_administers(token, &request.resource),
            Command::SetKeyState(request) => check_administers(token, &request.resource),
            Command::RecordTenantChange(instance, _) => check_on_resource(token, Administration, instance),
            Command::Restore(_)
            | Command::CreateToken(_)
            | Command::RevokeToken(_)
            | Command::OpenCluster => check_cluster_wide(token, Administration),
            // Clients never send the next commands. To be safe, they also need administration rights on all
            // resources.
            Command::MarkSilent { .. }
            | Command::MarkAlive(_)
            | Command::StepWallBack(_)
            | Command::CloseCluster
            | Command::Restrict(_)
            | Command::GiveBack(_)
            | Command::AcquireFrom { .. } => check_cluster_wide(token, Administration),
        }
    }
}

/// Checks the token's permission for a query. A listing is narrowed to the token's resources by setting its
/// filter, `within`. An empty filter lists everything.
fn check_and_restrict_query(token: &Token, team: TokenId, query: &mut Query) -> Result<(), EarlyReply> {
    use Permission::{Administration, Reading};
    match query {
        Query::Resource(name) => check_on_resource(token, administration_or_reading(token), name),
        Query::Cache(query) => {
            query.team = Some(team);
            check_on_resource(token, administration_or_permits(token), &query.resource)
        }
        Query::Usage { name, .. } => check_on_resource(token, Reading, name),
        Query::Resources { within, .. } => {
            within.clone_from(&token.resources);
            check_permission(token, administration_or_reading(token))
        }
        Query::History { resource, within, .. } => {
            if !token.covers_everything() {
                within.clone_from(&token.resources);
            }
            match resource {
                Some(name) => check_on_resource(token, Reading, name),
                None => check_permission(token, Reading),
            }
        }
        // The audit log names other tokens and their addresses, so read permission suffices only if it covers
        // all resources.
        Query::Audit(_) if token.covers_everything() && token.permissions.reading => Ok(()),
        Query::Audit(query) => {
            if !token.covers_everything() {
                query.within.clone_from(&token.resources);
            }
            match &query.resource {
                Some(name) => check_on_resource(token, Administration, name),
                None => check_permission(token, Administration),
            }
        }
        Query::Estimate(work) => {
            work.steps.iter().try_for_each(|step| check_on_resource(token, Reading, &step.resource))
        }
        Query::Cluster | Query::ClusterHere | Query::FeedbackRulesHere(_) | Query::Activity => {
            check_cluster_wide(token, Reading)
        }
    }
}

/// Returns the permission to check when a token acts on existing permits or on shared vendor responses.
/// Either `Administration` or `Permits` is enough.
fn administration_or_permits(token: &Token) -> Permission {
    if token.permissions.administration { Permission::Administration } else { Permission::Permits }
}

/// Returns the permission that a token needs to read definitions. Administration is enough, because changing
/// a definition requires reading it.
fn administration_or_reading(token: &Token) -> Permission {
    if token.permissions.administration { Permission::Administration } else { Permission::Reading }
}

/// Tags the command with the caller's team. The team then owns what the command creates, and its request ids
/// cannot collide with those of another team.
fn tag_with_team(team: TokenId, call: &mut Call) {
    match call {
        Call::Command { command: Command::Acquire(acquire), .. } => {
            let is_request_id_tagged = acquire.request_id.as_ref().is_none_or(|id| id.token() == Some(team));
            // The API handler normally tags the request already. Tag it here in case a handler forgot.
            if acquire.team != Some(team) || !is_request_id_tagged {
                let acquire = Arc::make_mut(acquire);
                acquire.team = Some(team);
                acquire.request_id = acquire.request_id.take().map(|id| id.of_team(team));
            }
        }
        Call::Command { command: Command::CreateResource(_, created_by), .. } => *created_by = Some(team),
        _ => {}
    }
}

fn check_acquire(token: &Token, acquire: &Acquire) -> Result<(), EarlyReply> {
    acquire.resources().try_for_each(|resource| check_on_resource(token, Permission::Permits, resource))?;
    if !token.allows_consumer(&acquire.consumer) {
        return Err(not_permitted(Permission::Permits, "this consumer"));
    }
    Ok(())
}

fn check_permission(token: &Token, permission: Permission) -> Result<(), EarlyReply> {
    let allowed = match permission {
        Permission::Permits => token.permissions.permits,
        Permission::Reading => token.permissions.reading,
        Permission::Administration => token.permissions.administration,
    };
    if allowed { Ok(()) } else { Err(not_permitted(permission, "any resource")) }
}

/// Checks that the token has `permission`, and that it covers `resource`.
fn check_on_resource(
    token: &Token,
    permission: Permission,
    resource: &ResourceName,
) -> Result<(), EarlyReply> {
    check_permission(token, permission)?;
    if !token.covers(resource) {
        return Err(not_permitted(permission, resource.as_str()));
    }
    Ok(())
}

/// Checks that the token may change `resource`. For a template, the token must cover every name that the
/// template matches, because the change affects all those resources.
fn check_administers(token: &Token, resource: &ResourceName) -> Result<(), EarlyReply> {
    check_on_resource(token, Permission::Administration, resource)?;
    if !token.covers_whole(resource) {
        let instances = format!("{resource}*, which the template matches");
        return Err(not_permitted(Permission::Administration, &instances));
    }
    Ok(())
}

/// Checks that the token has `permission` on all resources, as calls that affect the whole cluster require.
fn check_cluster_wide(token: &Token, permission: Permission) -> Result<(), EarlyReply> {
    check_permission(token, permission)?;
    if !token.covers_everything() {
        return Err(not_permitted(permission, "the whole cluster"));
    }
    Ok(())
}

fn not_permitted(permission: Permission, on: &str) -> EarlyReply {
    Box::new(Err(ReplicaError::NotPermitted { permission, on: on.to_owned() }))
}
