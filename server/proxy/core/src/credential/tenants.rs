//! This proxy's in-memory copy of the tenants in its store.
//!
//! Tenants can be connected or removed while the proxy runs. Each such change gets a higher version number.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
};

use parking_lot::RwLock;

use super::Owner;
use crate::config::Tenant;

/// The tenants in the store, by the name of their instance, such as `hubspot/4711`.
#[derive(Default)]
pub struct Tenants {
    by_instance: RwLock<HashMap<String, Arc<Tenant>>>,
    /// The version of the last change to any tenant.
    version: AtomicU64,
    /// Whether the proxy has a store that it has not been able to read yet.
    is_incomplete: AtomicBool,
}

/// The instance of a tenant, such as `hubspot/4711` for the template `hubspot/*`. An empty `tenant` gives the
/// resource itself.
pub fn instance_of(resource: &str, tenant: &str) -> String {
    match resource.strip_suffix('*') {
        Some(prefix) if !tenant.is_empty() => format!("{prefix}{tenant}"),
        _ => resource.to_owned(),
    }
}

impl Tenants {
    /// Returns a tenant of the template `resource`. A tenant that is not in the store gets default values.
    pub(crate) fn get(&self, resource: &str, tenant: &str) -> Arc<Tenant> {
        if !tenant.is_empty()
            && let Some(known) = self.by_instance.read().get(&instance_of(resource, tenant))
        {
            return known.clone();
        }
        Arc::new(Tenant { name: tenant.to_owned(), ..Tenant::default() })
    }

    /// The names of a template's tenants that are connected, or whose stored secrets were lost through damage
    /// or a restore.
    pub(crate) fn stored(&self, resource: &str) -> Vec<String> {
        let mut names = Vec::new();
        for (instance, tenant) in self.by_instance.read().iter() {
            let is_stored = tenant.is_connected() || tenant.secrets.is_lost;
            let belongs_to_template = || *instance == instance_of(resource, &tenant.name);
            if is_stored && belongs_to_template() {
                names.push(tenant.name.clone());
            }
        }
        names
    }

    /// The instance and the version of each tenant.
    pub fn versions(&self) -> Vec<(String, u64)> {
        self.by_instance.read().iter().map(|(instance, tenant)| (instance.clone(), tenant.version)).collect()
    }

    /// The version of the last change that this proxy knows.
    pub fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    /// Makes the proxy read all tenants from the store again, and use none of them until then.
    pub fn start_over(&self) {
        self.set_incomplete(true);
        self.version.store(0, SeqCst);
    }

    pub(crate) fn insert(&self, instance: String, tenant: Tenant) {
        let version = tenant.version;
        self.by_instance.write().insert(instance, Arc::new(tenant));
        self.version.fetch_max(version, SeqCst);
    }

    /// Whether the tenant that owns an OAuth grant has been removed since the grant was set up. `removed_at`
    /// is the version of a tenant's last removal, so this stays true if a new customer takes the same name.
    pub(crate) fn has_removed(&self, owner: &Owner) -> bool {
        self.get(&owner.resource, &owner.tenant).removed_at > owner.removed_at
    }

    /// Whether the store may have tenants that this proxy has never read.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete.load(SeqCst)
    }

    /// Sets whether the store may have tenants that this proxy has never read.
    pub fn set_incomplete(&self, is_incomplete: bool) {
        self.is_incomplete.store(is_incomplete, SeqCst);
    }
}
