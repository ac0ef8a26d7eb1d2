//! Gets and refreshes OAuth 2 access tokens.
//!
//! The *vault* stores each grant's newest tokens as a `Record`, in a
//! directory or in a store that proxies share. A record's *owner* is the resource and the tenant whose
//! calls use the grant. Its *version* rises whenever the vendor replaces the refresh token.
//!
//! Some vendors accept each refresh token once, and revoke the whole grant if it is used again. Five rules
//! prevent that:
//!
//! * A refresh runs in a task of its own, so a caller that hangs up cannot interrupt it.
//! * A refresh holds the grant's lock in the [`vault`], and first looks for a token that another proxy has
//!   stored.
//! * The cluster must [confirm](claims) that no proxy has a newer refresh token.
//! * A store that may be a copy, such as a restored backup, [suspends](GrantTable::suspension_reason)
//!   refreshes. Its tokens may be outdated, and a cluster that was copied with it would not notice.
//! * The new refresh token is on disk before any call uses the new access token.

mod assertion;
mod claims;
mod directory;
mod endpoint;
mod error;
mod grant;
mod grant_file;
mod last_seen;
mod record;
mod rejections;
mod response;
mod rotation;
mod table;
mod token;
mod vault;

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio_util::task::TaskTracker;
use tollgate_client::Client;

pub use self::{
    assertion::read_key,
    error::VaultError,
    grant::OAuthGrant,
    grant_file::GrantFile,
    record::{GrantId, Owner, Record},
    table::{GrantTable, LockedRow, RowLock, Trigger},
};
use self::{claims::Claims, directory::Directory, endpoint::Endpoint, vault::Vault};
use super::Tenants;
use crate::{
    config::{OAuthConfig, Settings, UpstreamConfig},
    connection::TlsConfigBuilder,
};

/// All grants of a proxy. A grant outlives a reload of the configuration, and upstreams with equal settings
/// share it.
pub struct Grants {
    context: Arc<RefreshContext>,
    in_use: Mutex<HashMap<GrantKey, Weak<OAuthGrant>>>,
}

/// The state that the refreshes of all grants share.
struct RefreshContext {
    vault: Vault,
    store: Option<Arc<dyn GrantTable>>,
    /// Asks the cluster for the exclusive right to use a refresh token, and reports versions to it.
    claims: Claims,
    tenants: Arc<Tenants>,
    refreshes: TaskTracker,
}

impl RefreshContext {
    /// The reason why the store has suspended refreshes with this trigger. `None` if they may run.
    fn suspension_reason(&self, trigger: Trigger) -> Option<&'static str> {
        self.store.as_ref()?.suspension_reason(trigger)
    }
}

/// A grant's settings, and the settings of its upstream that its connections depend on.
#[derive(PartialEq, Eq, Hash)]
struct GrantKey {
    config: OAuthConfig,
    allow_private: bool,
    /// The file of trusted certificate authorities.
    authorities: Option<PathBuf>,
}

impl Grants {
    pub fn new(
        settings: &Settings,
        client: Client,
        store: Option<Arc<dyn GrantTable>>,
        tenants: Arc<Tenants>,
    ) -> Grants {
        let shared_store = store.clone().filter(|store| store.is_shared());
        let context = RefreshContext {
            vault: Vault::new(Directory(settings.state_dir.clone()), shared_store, tenants.clone()),
            store,
            claims: Claims::new(client, settings.name.clone()),
            tenants,
            refreshes: TaskTracker::new(),
        };
        Grants { context: Arc::new(context), in_use: Mutex::default() }
    }

    /// Returns the grant with these settings, and creates it unless it is already in use.
    pub fn open(
        &self,
        config: &OAuthConfig,
        upstream: &UpstreamConfig,
        trust: TlsConfigBuilder<'_>,
    ) -> Result<Arc<OAuthGrant>, String> {
        let endpoint = Endpoint::new(config, upstream, trust)?;
        let mut in_use = self.in_use.lock();
        let key = GrantKey {
            config: config.clone(),
            allow_private: upstream.allow_private,
            authorities: upstream.authorities.clone(),
        };
        if let Some(same) = in_use.get(&key).and_then(Weak::upgrade) {
            return Ok(same);
        }
        if config.refresh_token.is_some() {
            self.prepare()?;
        }
        let owner = Owner {
            resource: upstream.resource.clone(),
            tenant: config.tenant.clone(),
            removed_at: config.removed_at,
        };
        let grant = Arc::new(OAuthGrant::new(endpoint, owner, self.context.clone()));
        in_use.insert(key, Arc::downgrade(&grant));
        Ok(grant)
    }

    /// Checks that refresh tokens can be stored.
    pub fn prepare(&self) -> Result<(), VaultError> {
        self.context.vault.prepare()
    }

    /// The records of all grants. If the store is shared, first moves the records that `is_own` selects from
    /// their files into it, and writes back the lost records that are in use.
    pub async fn repair_and_read_all(
        &self,
        is_own: impl Fn(&Record) -> bool,
        is_in_use: impl Fn(&Record) -> bool,
    ) -> Result<Vec<Record>, VaultError> {
        self.context.vault.repair_and_read_all(is_own, is_in_use).await
    }

    pub async fn record(&self, id: &GrantId) -> Result<Option<Record>, VaultError> {
        self.context.vault.record(id).await
    }

    /// Why the grant's file cannot be read, if the records are in files.
    pub async fn file_problem(&self, id: &GrantId) -> Option<String> {
        self.context.vault.file_problem(id).await
    }

    /// Takes note of a record that a proxy has saved in the store, so that calls can use it while the store
    /// is down.
    pub fn cache_saved_record(&self, record: &[u8]) {
        // An unreadable record is reported when its grant is locked.
        if let Ok(record) = serde_json::from_slice(record) {
            self.context.vault.last_seen.update(&record);
        }
    }

    /// Whether *upkeep*, the refreshes that the proxy starts by itself for idle grants, waits for an
    /// operator.
    pub fn is_upkeep_suspended(&self) -> bool {
        self.context.suspension_reason(Trigger::Upkeep).is_some()
    }

    /// Whether the cluster has yet to learn the record's version.
    pub fn is_unreported(&self, record: &Record) -> bool {
        self.context.claims.is_unreported(record)
    }

    /// Makes sure that a grant has a stored record with this owner, and that the cluster knows the record's
    /// version. `first_refresh_token` is the token that the operator has configured, which identifies the
    /// grant.
    pub async fn register(&self, first_refresh_token: &str, owner: &Owner) -> Result<(), VaultError> {
        let RefreshContext { vault, claims, tenants, .. } = &*self.context;
        let max_wait = Duration::ZERO;
        let mut locked = vault.lock(&GrantId::of(first_refresh_token), max_wait).await?;
        let is_new_owner = locked.record.as_ref().is_none_or(|stored| stored.owner != *owner);
        let mut record = Record::of(locked.record.take(), first_refresh_token, owner);
        record.owner = owner.clone();
        if is_new_owner && !tenants.has_removed(owner) {
            locked.save(&record).await?;
        }
        if claims.is_unreported(&record) {
            claims.report(&record).await;
        }
        Ok(())
    }

    /// Erases a grant, unless it has got another owner. Waits for a refresh in flight.
    pub async fn erase(&self, record: &Record) -> Result<(), VaultError> {
        let longest_refresh = claims::CLAIM_DURATION;
        let locked = self.context.vault.lock(&record.id, longest_refresh).await?;
        if locked.record.as_ref().is_some_and(|stored| stored.owner == record.owner) {
            locked.erase(&record.id).await?;
        }
        Ok(())
    }

    /// Forgets the grants that are no longer in use.
    pub fn sweep(&self) {
        self.in_use.lock().retain(|_, grant| grant.strong_count() > 0);
    }

    /// Starts no more refreshes, and waits for those in flight, whose refresh tokens would otherwise be lost.
    pub async fn close(&self) {
        self.context.refreshes.close();
        self.context.refreshes.wait().await;
    }
}
