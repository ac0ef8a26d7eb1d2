//! Maintains OAuth grants in the background, because vendors let unused refresh tokens expire.
//!
//! Each round refreshes idle grants, retries failed refreshes, and erases the
//! grants of removed tenants.
//!
//! A round works on a `TenantSnapshot`: the saved records, and the tenants that were `found` by their
//! secrets. A tenant's `grants` are an error if they cannot be read, and are then neither registered nor
//! refreshed.

use std::{
    collections::{BTreeMap, HashSet},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tollgate_runtime::clock;
use tracing::debug;

use super::snapshot::{FoundTenant, TenantSnapshot, serves};
use crate::{
    config::OAuthConfig,
    credential::{GrantId, Owner, Record, Trigger},
    state::{context::Context, upstreams::Upstreams},
};

/// The usual time between two rounds.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time until the next round if the tenants or the grants could not be read.
const INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The interval grows to this multiple of the time that reading the tenants took, which bounds the load of
/// many tenants.
const INTERVAL_PER_SNAPSHOT_TIME: u32 = 20;
const INTERVAL_MAX: Duration = Duration::from_secs(300);

/// When an idle grant is tried again after the server has rejected it, and after any other failure.
const RETRY_REJECTED_AFTER: Duration = Duration::from_secs(3_600);
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How many grants are refreshed at once, and how long each is waited for.
const CONCURRENT_REFRESHES: usize = 4;
const REFRESH_WITHIN: Duration = Duration::from_secs(10);

/// Runs one round of maintenance, and returns how long the caller should sleep before the next round.
pub async fn maintain_grants_once(context: &Context, upstreams: &Upstreams) -> Duration {
    let began = Instant::now();
    // Retry soon if the tenants have not been read from the store yet. A removed tenant's leftover file would
    // still look valid.
    if context.tenants.is_incomplete() {
        return INTERVAL_AFTER_FAILURE;
    }
    let snapshot = match TenantSnapshot::take(context, upstreams, None).await {
        Ok(snapshot) => snapshot,
        Err(problem) => {
            debug!(problem, "could not read the grants");
            return INTERVAL_AFTER_FAILURE;
        }
    };
    let snapshot_time = began.elapsed();

    publish_failing_tenants(context, &snapshot);
    register_and_erase_grants(context, upstreams, &snapshot).await;
    // Skip the refreshes while they are suspended, as they are if the store may be a restored copy.
    if !context.grants.is_upkeep_suspended() {
        stream::iter(&snapshot.found)
            .for_each_concurrent(CONCURRENT_REFRESHES, |found| refresh_if_due(found, &snapshot))
            .await;
    }

    time_until_next_round(&snapshot, snapshot_time)
}

/// Replaces the list of failing tenants that the proxy's reports show.
fn publish_failing_tenants(context: &Context, snapshot: &TenantSnapshot) {
    let mut failing = BTreeMap::<String, BTreeMap<_, _>>::new();
    // An empty name is no tenant, but a grant that all calls share.
    for found in snapshot.found.iter().filter(|found| !found.tenant.name.is_empty()) {
        if let Some(failure) = snapshot.failure(found) {
            failing.entry(found.owner().resource).or_default().insert(found.name(), failure);
        }
    }
    *context.failing_grants.lock() = failing;
}

/// `snapshot_time` is how long it took to read the snapshot.
fn time_until_next_round(snapshot: &TenantSnapshot, snapshot_time: Duration) -> Duration {
    // Make at least four rounds within each grant's `refresh_every`.
    let mut interval = INTERVAL;
    for found in &snapshot.found {
        for grant in found.grants.iter().flatten() {
            interval = interval.min(grant.config.refresh_every / 4);
        }
    }
    interval.max(snapshot_time * INTERVAL_PER_SNAPSHOT_TIME).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// Remembers a grant's record that a proxy has saved in the store, so that calls can use it while the store
/// is down.
pub fn cache_saved_grant(context: &Context, record: &[u8]) {
    context.grants.cache_saved_record(record);
}

/// The grants of a tenant that is about to be removed. Their records may name another owner, as after a
/// template was renamed.
pub struct FormerGrants(Vec<GrantId>);

impl FormerGrants {
    /// Collects the tenant's grants. Call this before the removal, while its secrets are still known. Errors
    /// are for the operator.
    pub async fn of(
        context: &Context,
        upstreams: &Upstreams,
        instance: &str,
    ) -> Result<FormerGrants, String> {
        let snapshot = TenantSnapshot::take(context, upstreams, Some(instance.to_owned())).await?;
        Ok(FormerGrants(snapshot.first_tenant_by_grant.into_keys().collect()))
    }

    /// Erases the collected grants and all other grants of removed tenants. A grant that another tenant uses
    /// is kept.
    pub async fn erase(self, context: &Context, upstreams: &Upstreams) -> Result<(), String> {
        let snapshot = TenantSnapshot::take(context, upstreams, None).await?;
        for record in snapshot.unused_records() {
            if self.0.contains(&record.id) || has_removed_owner(context, upstreams, record) {
                context.grants.erase(record).await?;
            }
        }
        Ok(())
    }
}

/// Makes sure that each grant in use has a record with a valid owner, and erases the unused grants of removed
/// tenants.
async fn register_and_erase_grants(context: &Context, upstreams: &Upstreams, snapshot: &TenantSnapshot) {
    let current_owners: HashSet<_> = snapshot.found.iter().map(FoundTenant::owner).collect();
    let mut problems = Vec::new();
    for (index, found) in snapshot.found.iter().enumerate() {
        for grant in found.grants.iter().flatten() {
            let id = grant.id();
            let record = snapshot.records.get(&id);
            let valid_owner = record.map(|record| &record.owner).filter(|owner| {
                current_owners.contains(*owner) || may_belong_to_other_proxy(upstreams, owner)
            });
            let is_first_tenant_of_grant = snapshot.first_tenant_by_grant[&id] == index;
            let is_unreported = record.is_some_and(|record| context.grants.is_unreported(record));
            // Register each grant once, if it lacks a valid owner or the cluster has yet to learn its
            // version. The cluster tracks versions in order to refuse a refresh with an outdated token.
            if is_first_tenant_of_grant && (valid_owner.is_none() || is_unreported) {
                let owner = valid_owner.cloned().unwrap_or_else(|| found.owner());
                problems.extend(context.grants.register(&grant.first_refresh_token, &owner).await.err());
            }
        }
    }
    for record in snapshot.unused_records().filter(|record| has_removed_owner(context, upstreams, record)) {
        problems.extend(context.grants.erase(record).await.err());
    }

    // The next round tries again.
    if let Some(problem) = problems.first() {
        debug!(problem = problem.to_string(), "could not update a grant");
    }
}

/// Whether the owner names a resource for which this proxy has no upstream.
fn may_belong_to_other_proxy(upstreams: &Upstreams, owner: &Owner) -> bool {
    let is_owner_known = !owner.resource.is_empty();
    is_owner_known && !serves(upstreams, owner)
}

fn has_removed_owner(context: &Context, upstreams: &Upstreams, record: &Record) -> bool {
    context.tenants.has_removed(&record.owner) && serves(upstreams, &record.owner)
}

async fn refresh_if_due(found: &FoundTenant, snapshot: &TenantSnapshot) {
    let mut grants = found.grants.iter().flatten();
    let has_due_grant = grants
        .any(|grant| snapshot.records.get(&grant.id()).is_some_and(|record| is_due(record, &grant.config)));
    // Skip an upstream whose calls share one grant (`credentials` is set). That grant stays loaded and
    // refreshes itself.
    let upstream = &found.instances.upstream;
    if has_due_grant
        && upstream.credentials.is_none()
        && let Ok(credentials) = upstream.open_credentials(&found.tenant)
    {
        credentials.refresh(Trigger::Upkeep, Instant::now() + REFRESH_WITHIN).await;
    }
}

/// Whether to refresh a grant now: to retry a failed refresh, or because its refresh token has been unused
/// for too long.
fn is_due(record: &Record, config: &OAuthConfig) -> bool {
    let since_last_try = Duration::from_secs(clock::unix_seconds().saturating_sub(record.tried_at));
    match (&record.failure, &record.access) {
        (Some(failure), _) if failure.is_lasting => {
            since_last_try >= RETRY_REJECTED_AFTER.min(config.refresh_every)
        }
        (Some(_), _) => since_last_try >= RETRY_AFTER.min(config.refresh_every),
        (None, Some(token)) => token.refresh_token_may_lapse(config.refresh_every),
        (None, None) => since_last_try >= config.refresh_every,
    }
}
