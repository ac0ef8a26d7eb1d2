//! Reads a proxy's tenants and the state of their credentials, for `tollgate tenant list` and for background
//! refreshes.
//!
//! For the template `hubspot/*`, the snapshot finds the tenant `4711` by its secrets, in files or in the
//! store. The refresh token among those secrets identifies an OAuth grant, whose stored record has the
//! current tokens and the last error. A record can outlive the tenant's secrets.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use tokio::task::spawn_blocking;
use tollgate_net::secret::Secret;

use crate::{
    config::{OAuthConfig, Source, Tenant, check_tenant},
    credential::{GrantId, Owner, Record, instance_of, lacks_secrets},
    parts::reason::Reason,
    state::{
        context::Context, health::TenantFailure, instances::Instances, upstream::Upstream,
        upstreams::Upstreams,
    },
};

/// A snapshot of the proxy's tenants and the records of their grants.
pub(super) struct TenantSnapshot {
    pub found: Vec<FoundTenant>,
    /// For each grant in use, the index in `found` of the first tenant that uses it.
    pub first_tenant_by_grant: HashMap<GrantId, usize>,
    pub records: HashMap<GrantId, Record>,
    /// The error of each grant whose file cannot be read.
    file_problems: HashMap<GrantId, String>,
}

/// A tenant that has its secrets, or an upstream whose calls share a grant.
pub(super) struct FoundTenant {
    pub instances: Arc<Instances>,
    pub tenant: Arc<Tenant>,
    /// The tenant's grants, or why they cannot be read.
    pub grants: Result<Vec<ConfiguredGrant>, String>,
}

/// An OAuth grant as the operator has configured it.
pub(super) struct ConfiguredGrant {
    /// The vendor may have replaced this token since, but it still identifies the grant.
    pub first_refresh_token: Arc<str>,
    pub config: OAuthConfig,
}

impl ConfiguredGrant {
    pub fn id(&self) -> GrantId {
        GrantId::of(&self.first_refresh_token)
    }
}

impl FoundTenant {
    pub fn owner(&self) -> Owner {
        let resource = self.instances.upstream.resource().to_owned();
        let tenant = self.tenant.name.clone();
        Owner { resource, tenant, removed_at: self.tenant.removed_at }
    }

    pub fn name(&self) -> String {
        instance_of(self.instances.upstream.resource(), &self.tenant.name)
    }

    /// The ids of the tenant's grants. Empty if its secrets cannot be read, which [`TenantSnapshot::failure`]
    /// reports.
    pub fn grant_ids(&self) -> impl Iterator<Item = GrantId> {
        self.grants.iter().flatten().map(ConfiguredGrant::id)
    }
}

impl TenantSnapshot {
    /// Reads all tenants and their grants, or only the tenant that `only` names.
    ///
    /// This can also write: if the store is shared, grants of this proxy's upstreams that are still in files
    /// are moved into it.
    pub async fn take(
        context: &Context,
        upstreams: &Upstreams,
        only: Option<String>,
    ) -> Result<TenantSnapshot, String> {
        let all: Vec<_> = upstreams.instances().cloned().collect();
        let is_for_one_tenant = only.is_some();
        let find_all =
            move || all.iter().flat_map(|instances| find_tenants(instances, only.as_deref())).collect();
        let found: Vec<FoundTenant> = spawn_blocking(find_all).await.map_err(|error| error.to_string())?;

        let mut first_tenant_by_grant = HashMap::new();
        for (index, tenant) in found.iter().enumerate() {
            for id in tenant.grant_ids() {
                first_tenant_by_grant.entry(id).or_insert(index);
            }
        }

        let is_in_use = |record: &Record| first_tenant_by_grant.contains_key(&record.id);
        let belongs_to_this_proxy = |record: &Record| is_in_use(record) || serves(upstreams, &record.owner);
        let mut records = Vec::new();
        if is_for_one_tenant {
            for id in first_tenant_by_grant.keys() {
                records.extend(context.grants.record(id).await?);
            }
        } else if has_refresh_tokens(upstreams) {
            // This returns all records. The predicates only select the records that are written to the shared
            // store.
            records = context.grants.repair_and_read_all(belongs_to_this_proxy, is_in_use).await?;
        }
        let records: HashMap<_, _> = records.into_iter().map(|record| (record.id.clone(), record)).collect();

        // Check the file of each grant that has no record, to distinguish a new grant from a damaged grant.
        let mut file_problems = HashMap::new();
        for id in first_tenant_by_grant.keys() {
            if !records.contains_key(id)
                && let Some(problem) = context.grants.file_problem(id).await
            {
                file_problems.insert(id.clone(), problem);
            }
        }
        Ok(TenantSnapshot { found, first_tenant_by_grant, records, file_problems })
    }

    /// The records that none of the tenants uses.
    pub fn unused_records(&self) -> impl Iterator<Item = &Record> {
        self.records.values().filter(|record| !self.first_tenant_by_grant.contains_key(&record.id))
    }

    /// The first problem with the tenant's credentials: unreadable secrets, an unreadable grant file, or a
    /// failed refresh.
    pub fn failure(&self, found: &FoundTenant) -> Option<TenantFailure> {
        let tenant = found.tenant.clone();
        let grants = match &found.grants {
            Ok(grants) => grants,
            Err(message) => {
                return Some(TenantFailure { tenant, cause: Reason::NoCredential, message: message.clone() });
            }
        };
        for grant in grants {
            let id = grant.id();
            if let Some(message) = self.file_problems.get(&id) {
                return Some(TenantFailure {
                    tenant,
                    cause: Reason::NoAccessToken,
                    message: message.clone(),
                });
            }
            if let Some(problem) = self.records.get(&id).and_then(Record::problem) {
                return Some(TenantFailure { tenant, cause: problem.cause, message: problem.message });
            }
        }
        None
    }
}

/// Whether the proxy has the upstream of a grant's owner.
pub(super) fn serves(upstreams: &Upstreams, owner: &Owner) -> bool {
    upstreams.iter().any(|upstream| upstream.resource() == owner.resource)
}

/// Whether any upstream has a credential with a refresh token.
pub fn has_refresh_tokens(upstreams: &Upstreams) -> bool {
    upstreams.iter().any(|upstream| has_refresh_token(upstream))
}

/// Whether one of the upstream's credentials is an OAuth grant with a refresh token.
pub fn has_refresh_token(upstream: &Upstream) -> bool {
    upstream
        .config
        .credentials
        .iter()
        .any(|credential| matches!(&credential.source, Source::OAuth(oauth) if oauth.refresh_token.is_some()))
}

/// Finds the tenants of one upstream that have secrets. It reads files, so it must run on a blocking thread.
fn find_tenants(instances: &Arc<Instances>, only: Option<&str>) -> Vec<FoundTenant> {
    let upstream = &*instances.upstream;
    let mut found = Vec::new();
    for name in &candidate_names(upstream, only) {
        let tenant = upstream.tenant(name);
        if !lacks_secrets(&upstream.config, &tenant) {
            found.push(FoundTenant {
                instances: instances.clone(),
                grants: read_grants(upstream, &tenant),
                tenant,
            });
        }
    }
    found
}

/// The names of the upstream's tenants that may have secrets.
fn candidate_names(upstream: &Upstream, only: Option<&str>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let config = &upstream.config;
    let resource = upstream.resource();
    let has_shared_grant = upstream.credentials.is_some() && has_refresh_token(upstream);
    // A tenant needs all of its secrets, so it is enough to look for the first.
    if let Some((_, first_secret)) = config.per_tenant_secrets().next() {
        if let Some(instance) = only {
            names.extend(upstream.tenant_of(instance).map(str::to_owned));
        } else {
            names.extend(first_secret.tenants_with_files());
            names.extend(upstream.context.tenants.stored(resource));
        }
    } else if has_shared_grant {
        // The empty name stands for the grant that all calls share.
        names.insert(String::new());
    }
    names.retain(|name| {
        (name.is_empty() || check_tenant(name).is_ok())
            && only.is_none_or(|only| only == instance_of(resource, name))
    });
    names
}

/// Reads the configured refresh token and the settings of each of the tenant's grants.
fn read_grants(upstream: &Upstream, tenant: &Tenant) -> Result<Vec<ConfiguredGrant>, String> {
    let mut grants = Vec::new();
    for credential in &upstream.config.credentials {
        if let Source::OAuth(oauth) = credential.source_of(tenant)?
            && let Some(source) = &oauth.refresh_token
        {
            grants.push(ConfiguredGrant {
                first_refresh_token: Secret::open(source)?.current(),
                config: *oauth,
            });
        }
    }
    Ok(grants)
}
