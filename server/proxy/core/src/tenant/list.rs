//! Builds the rows of `tollgate tenant list`.
//!
//! The list has the tenants with secrets, the tenants whose last change the store has lost, and the tenants
//! whose secrets are gone although their OAuth grant is still stored.
//!
//! In a [`TenantSnapshot`], `found` has the tenants with secrets, and `records` has the stored state of each
//! grant.

use std::collections::BTreeMap;

use tollgate_proxy_api::tenants::TenantState;

use super::snapshot::{FoundTenant, TenantSnapshot, serves};
use crate::{
    credential::{Record, instance_of},
    state::{context::Context, instance::LOST, upstreams::Upstreams},
};

/// A row of `tollgate tenant list`.
pub struct TenantStatus {
    /// The tenant's instance, or the upstream's resource if all calls share a grant.
    pub name: String,
    /// Whether the tenant's credential works.
    pub state: TenantState,
    /// Why the credential fails.
    pub problem: Option<String>,
    /// Whether its secrets are in the store, and not in files.
    pub is_connected: bool,
    /// The Unix time of the last successful refresh.
    pub refreshed_at: Option<u64>,
}

/// The states of all tenants and grants, or `only` of one instance, sorted by name. The error is a message
/// for the operator.
pub async fn list_tenants(
    context: &Context,
    upstreams: &Upstreams,
    only: Option<&str>,
) -> Result<Vec<TenantStatus>, String> {
    let mut snapshot = TenantSnapshot::take(context, upstreams, only.map(str::to_owned)).await?;
    // If the requested tenant has no secrets, read all records, because it may have left a grant behind.
    if only.is_some() && snapshot.found.is_empty() {
        snapshot = TenantSnapshot::take(context, upstreams, None).await?;
        // Only the records are needed. The other tenants must not be listed.
        snapshot.found.clear();
    }

    let mut by_name = tenants_with_secrets(&snapshot);
    let has_found_requested = only.is_some() && !snapshot.found.is_empty();
    if !has_found_requested {
        add_lost_tenants(&mut by_name, context, upstreams, only);
    }
    add_owners_of_unused_grants(&mut by_name, &snapshot, context, upstreams, only);
    Ok(by_name.into_values().collect())
}

/// The status of each tenant that has secrets, by name. A tenant of several upstreams gets its worst state.
fn tenants_with_secrets(snapshot: &TenantSnapshot) -> BTreeMap<String, TenantStatus> {
    let mut by_name = BTreeMap::<String, TenantStatus>::new();
    for found in &snapshot.found {
        let mut status = stored_status(snapshot, found);
        // Prefer a failure that this proxy has in memory, of the tenant or of the shared credential, to the
        // stored state.
        let shared_problem = || Some(found.instances.upstream.credentials.as_ref()?.problem()?.message);
        if let Some(problem) = found.instances.failure_of(&status.name).or_else(shared_problem) {
            status.state = TenantState::Failing;
            status.problem = Some(problem);
        }
        let is_worst_so_far = by_name.get(&status.name).is_none_or(|other| other.state < status.state);
        if is_worst_so_far {
            by_name.insert(status.name.clone(), status);
        }
    }
    by_name
}

/// The status according to the stored records alone.
fn stored_status(snapshot: &TenantSnapshot, found: &FoundTenant) -> TenantStatus {
    let records = found.grant_ids().map(|id| snapshot.records.get(&id));
    let problem = snapshot.failure(found).map(|failure| failure.message);
    // Report the oldest refresh among the tenant's grants, or `None` if any grant has no access token.
    // `min` does both, because `None` is less than any time.
    let refreshed_at = records.map(|record| Some(record?.access.as_ref()?.requested_at)).min().flatten();
    let state = match (&problem, refreshed_at) {
        (Some(_), _) => TenantState::Failing,
        (None, Some(_)) => TenantState::Working,
        // The secrets need no refresh, or none has been tried yet.
        (None, None) => TenantState::Ready,
    };
    TenantStatus {
        name: found.name(),
        state,
        problem,
        is_connected: found.tenant.is_connected(),
        refreshed_at,
    }
}

/// Adds the tenants whose last change the store has lost, as after a restore.
fn add_lost_tenants(
    by_name: &mut BTreeMap<String, TenantStatus>,
    context: &Context,
    upstreams: &Upstreams,
    only: Option<&str>,
) {
    for upstream in upstreams.iter() {
        for tenant in context.tenants.stored(upstream.resource()) {
            let name = instance_of(upstream.resource(), &tenant);
            if upstream.tenant(&tenant).secrets.is_lost && is_requested(&name, only) {
                let status = TenantStatus {
                    problem: Some(LOST.to_owned()),
                    is_connected: true,
                    ..TenantStatus::missing(name.clone())
                };
                by_name.insert(name, status);
            }
        }
    }
}

/// Adds the tenants whose secrets are gone, but whose grant still has a record.
fn add_owners_of_unused_grants(
    by_name: &mut BTreeMap<String, TenantStatus>,
    snapshot: &TenantSnapshot,
    context: &Context,
    upstreams: &Upstreams,
    only: Option<&str>,
) {
    for Record { owner, access, .. } in
        snapshot.unused_records().filter(|record| serves(upstreams, &record.owner))
    {
        let name = instance_of(&owner.resource, &owner.tenant);
        let belongs_to_tenant = !owner.tenant.is_empty();
        if belongs_to_tenant && !context.tenants.has_removed(owner) && is_requested(&name, only) {
            let refreshed_at = access.as_ref().map(|token| token.requested_at);
            by_name
                .entry(name.clone())
                .or_insert(TenantStatus { refreshed_at, ..TenantStatus::missing(name) });
        }
    }
}

fn is_requested(name: &str, only: Option<&str>) -> bool {
    only.is_none_or(|only| only == name)
}

impl TenantStatus {
    /// The status of a tenant whose secrets are gone, although the proxy still has its grant or its deferred
    /// calls.
    pub fn missing(name: String) -> TenantStatus {
        let problem = format!(
            "its secrets are gone; bring its file back, connect it, or run `tollgate tenant remove {name}`"
        );
        TenantStatus {
            name,
            state: TenantState::Missing,
            problem: Some(problem),
            is_connected: false,
            refreshed_at: None,
        }
    }
}
