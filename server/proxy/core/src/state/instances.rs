//! The instances of one upstream. An ordinary upstream has one instance. A template such as `hubspot/*` has
//! an instance for each tenant or LLM model in use, such as `hubspot/4711`.
//!
//! The proxy does not poll a template's instances. Instead, a call replaces its instance if that is a few
//! seconds old, which reads the definition and the credentials again. An idle tenant therefore costs no work,
//! and is soon forgotten.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tollgate_client::v1::CheckCacheRequest;

use super::{
    cache::prefix,
    health::{RefusedTenants, TenantFailure},
    instance::Instance,
    upstream::Upstream,
    waiting::DECISION_TIME,
};
use crate::{
    config::{Selection, Tenant},
    credential::{Credentials, instance_of, lacks_secrets},
    parts::{proxy_error::ProxyError, reason::Reason},
};

/// How long calls use an instance's definition and credentials before they read them again.
const FRESH_FOR: Duration = Duration::from_secs(5);

/// An instance without calls is dropped after this time.
const IDLE_FOR: Duration = Duration::from_secs(300);

/// When a table has this many instances, it drops all that have no running call.
const INSTANCES_MAX: usize = 50_000;

/// Holds the newest instance of one name. Each name has its own lock, so reading one tenant's files does not
/// block the table.
type TableEntry = Arc<Mutex<Option<Arc<Instance>>>>;

/// An upstream and its instances.
pub struct Instances {
    /// The upstream.
    pub upstream: Arc<Upstream>,
    /// The instance of an ordinary upstream. `None` for a template.
    only: Option<Arc<Instance>>,
    /// The instances of a template. The table outlives a reload.
    by_name: Arc<Mutex<HashMap<String, TableEntry>>>,
    /// Why tenants with recent calls have no credential or get no access token, by instance name. `sweep`
    /// rebuilds it.
    failing: Mutex<BTreeMap<String, TenantFailure>>,
    /// The tenants whose calls were refused for lack of a credential. `sweep` copies the frequent ones into
    /// `failing`.
    refused: RefusedTenants,
}

/// A tenant whose own credentials get no OAuth access token.
struct TenantWithoutToken {
    tenant: Arc<Tenant>,
    credentials: Arc<Credentials>,
}

impl Instances {
    /// `previous` belongs to the upstream of the same resource and path before a reload.
    pub fn new(upstream: Upstream, previous: Option<&Instances>) -> Result<Instances, String> {
        let upstream = Arc::new(upstream);
        let mut only = None;
        if !upstream.is_template() {
            let predecessor = previous.and_then(|old| old.only.as_deref());
            let instance = Instance::open(&upstream, &Selection::default(), predecessor);
            only = Some(instance.map_err(|error| error.message)?);
        }
        let by_name = previous.map(|old| old.by_name.clone()).unwrap_or_default();
        Ok(Instances {
            upstream,
            only: only.map(Arc::new),
            by_name,
            failing: Mutex::default(),
            refused: RefusedTenants::default(),
        })
    }

    /// Returns the selected instance, and opens it if it is missing or outdated. Fails if the tenant is
    /// invalid or has no credential.
    pub fn get(&self, selection: &Selection<'_>) -> Result<Arc<Instance>, ProxyError> {
        if let Some(only) = &self.only {
            return Ok(only.clone());
        }
        let entry = self.entry(selection.name(self.upstream.resource()).into_owned());
        let mut newest = entry.lock();
        if let Some(instance) = &*newest
            && self.is_up_to_date(instance)
        {
            return Ok(instance.clone());
        }
        let instance = Instance::open(&self.upstream, selection, newest.as_deref())
            .inspect_err(|error| self.record_error(selection, error))?;
        Ok(newest.insert(Arc::new(instance)).clone())
    }

    fn is_up_to_date(&self, instance: &Instance) -> bool {
        // A reload replaces `upstream`, so an instance that points to another one has an outdated
        // configuration.
        Arc::ptr_eq(&instance.upstream, &self.upstream)
            && instance.opened_at.elapsed() < FRESH_FOR
            && instance.has_current_tenant()
    }

    /// Records a call for a tenant without a credential, unless a person has removed that tenant.
    fn record_error(&self, selection: &Selection<'_>, error: &ProxyError) {
        let Some(name) = selection.tenant else { return };
        let tenant = self.upstream.tenant(name);
        let was_never_removed = tenant.removed_at == 0;
        if error.reason == Reason::NoCredential && was_never_removed {
            let failure = TenantFailure { tenant, cause: error.cause, message: error.message.clone() };
            self.refused.record(instance_of(&self.upstream.config.resource, name), failure);
        }
    }

    /// The instance with this name, if this proxy has one. An ordinary upstream returns its only instance for
    /// any name.
    pub fn find(&self, name: &str) -> Option<Arc<Instance>> {
        let entry = self.by_name.lock().get(name).cloned();
        self.only.clone().or_else(|| entry?.lock().clone())
    }

    /// Refreshes the upstream, closes idle connections, and drops idle instances.
    pub async fn refresh(&self) {
        let has_definition = self.upstream.refresh().await;
        if has_definition && self.only.is_some() && self.upstream.config.has_cache() {
            self.announce_cache().await;
        }
        self.sweep();
    }

    /// Tells the cluster that this proxy caches the upstream's responses. All proxies then report calls that
    /// change the vendor's data, so that stale responses are invalidated.
    async fn announce_cache(&self) {
        // Any `check_cache` request tells the cluster that the resource is cached, so the response is not
        // needed.
        let request =
            CheckCacheRequest { resource: self.upstream.resource().to_owned(), key: prefix::ALL.to_owned() };
        // Ignore a failure here. Every call that uses the cache sends its own `check_cache` request, and
        // reports the error then.
        let _ = self.upstream.context.client.clone().with_deadline(DECISION_TIME).check_cache(request).await;
    }

    /// Why tenants get no access token, by their instance. Those with recent calls come first.
    pub(crate) fn failing_tenants(&self) -> Vec<(String, TenantFailure)> {
        let recent = self.failing.lock();
        // The stored OAuth grants also show the failures of tenants that have made no recent call.
        let stored_by_template = self.upstream.context.failing_grants.lock();
        let stored = stored_by_template.get(self.upstream.resource()).into_iter().flatten();
        let only_stored = stored.filter(|(name, _)| !recent.contains_key(*name));
        recent
            .iter()
            .chain(only_stored)
            .filter(|(_, failure)| self.is_latest_version(&failure.tenant))
            .map(|(name, failure)| (name.clone(), failure.clone()))
            .collect()
    }

    /// Why this tenant gets no access token, if it has had recent calls.
    pub(crate) fn failure_of(&self, instance: &str) -> Option<String> {
        let failure = self.failing.lock().get(instance)?.clone();
        self.is_latest_version(&failure.tenant).then_some(failure.message)
    }

    /// Whether this copy of a tenant is its latest version. Connecting or removing a tenant creates a new
    /// version.
    fn is_latest_version(&self, tenant: &Tenant) -> bool {
        self.upstream.tenant(&tenant.name).version == tenant.version
    }

    /// Drops idle instances, and rebuilds the list of failing tenants. Also retries their OAuth refreshes, so
    /// that they can recover without a new call.
    pub(crate) fn sweep(&self) {
        let without_access_token = self.drop_idle_and_find_failing();
        self.rebuild_failing(without_access_token);
    }

    /// Drops idle instances and connections. Returns the tenants whose own credentials have a problem.
    fn drop_idle_and_find_failing(&self) -> Vec<TenantWithoutToken> {
        let tenants_have_own_pools = self.upstream.pool.is_none();
        let tenants_have_own_credentials = self.upstream.credentials.is_none();
        let mut without_access_token = Vec::new();
        retain_used_or(&mut self.by_name.lock(), |instance| {
            if tenants_have_own_pools {
                instance.pool.sweep();
            }
            if tenants_have_own_credentials && instance.credentials.problem().is_some() {
                without_access_token.push(TenantWithoutToken {
                    tenant: instance.tenant.clone(),
                    credentials: instance.credentials.clone(),
                });
            }
            // Calls replace their instance every few seconds, so an old instance is an idle one.
            instance.opened_at.elapsed() < IDLE_FOR
        });
        without_access_token
    }

    /// Checks each failing tenant again, and lists those that still fail. This reads files, so it runs
    /// without the table's lock.
    fn rebuild_failing(&self, without_access_token: Vec<TenantWithoutToken>) {
        let config = &self.upstream.config;
        let mut failures = self.refused.sweep();
        failures.retain(|_, failure| lacks_secrets(config, &failure.tenant));
        for TenantWithoutToken { tenant, credentials } in without_access_token {
            if !self.is_latest_version(&tenant) || lacks_secrets(config, &tenant) {
                continue;
            }
            // This reads the secrets again and starts a refresh if one is due. A changed secret clears the
            // problem.
            credentials.maintain();
            if let Some(ProxyError { cause, message, .. }) = credentials.problem() {
                let instance = instance_of(&config.resource, &tenant.name);
                failures.insert(instance, TenantFailure { tenant, cause, message });
            }
        }
        *self.failing.lock() = failures;
    }

    /// Returns the table's entry for `name`, and creates it if needed. If the table is full, first evicts all
    /// unused instances.
    fn entry(&self, name: String) -> TableEntry {
        let mut by_name = self.by_name.lock();
        if by_name.len() >= INSTANCES_MAX && !by_name.contains_key(&name) {
            retain_used_or(&mut by_name, |_| false);
        }
        by_name.entry(name).or_default().clone()
    }
}

/// Keeps the instances that are in use, and those for which `is_wanted` returns true.
fn retain_used_or(by_name: &mut HashMap<String, TableEntry>, mut is_wanted: impl FnMut(&Instance) -> bool) {
    by_name.retain(|_, entry| {
        // A second reference to the entry means that a call is looking up or opening this instance right now.
        Arc::strong_count(entry) > 1
            || entry.lock().as_ref().is_some_and(|instance| is_wanted(instance) || instance.is_in_use())
    });
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use prometheus_client::registry::Registry;
    use tokio::time::advance;
    use tollgate_client::Client;
    use tollgate_vendors::preset::Presets;

    use super::*;
    use crate::{
        config::{Settings, UpstreamConfig},
        state::{context::Context, upstreams::Upstreams},
    };

    /// The instances of the template `crm/*`. The test sends no requests, so neither the cluster nor the
    /// vendor has to exist.
    fn template() -> Arc<Instances> {
        let settings = Settings {
            name: String::new(),
            max_wait: Duration::ZERO,
            vendor_timeout: Duration::ZERO,
            dispatch_tolerance: Duration::ZERO,
            require_tokens: false,
            public_url: None,
            is_encrypted: false,
            cache_dir: PathBuf::new(),
            cache_size: 0,
            state_dir: PathBuf::new(),
            access_log: false,
        };
        let client = Client::builder(["node.invalid:1"]).connect().unwrap();
        let context =
            Arc::new(Context::new(settings, client, Presets::embedded(), None, &mut Registry::default()));
        let config: UpstreamConfig = "crm/*=http://vendor.invalid".parse().unwrap();
        let upstreams =
            Upstreams::new(&context, vec![config], &Upstreams::default(), |_| Err("no TLS".to_owned()))
                .unwrap();
        let hides_upstreams = false;
        upstreams.at_path("/crm", hides_upstreams).unwrap().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn template_instances_with_calls_in_flight_are_not_evicted() {
        let instances = template();
        let get = |tenant: &str| instances.get(&Selection { tenant: Some(tenant), family: None }).unwrap();
        // Hold an instance as a running call would, until a newer instance replaces it.
        let open_call = get("busy");
        advance(FRESH_FOR).await;
        assert!(!Arc::ptr_eq(&open_call, &get("busy")));

        // Overflow the table. Only "busy" and the last tenant remain, and the last tenant then expires.
        for tenant in 0..INSTANCES_MAX {
            get(&tenant.to_string());
        }
        assert_eq!(instances.by_name.lock().len(), 2);
        advance(IDLE_FOR).await;
        instances.sweep();
        assert_eq!(instances.by_name.lock().len(), 1);
        // New calls of "busy" still share their state with the open call.
        assert!(Arc::ptr_eq(&open_call.flights, &instances.find("crm/busy").unwrap().flights));

        drop(open_call);
        instances.sweep();
        assert!(instances.by_name.lock().is_empty());
    }
}
