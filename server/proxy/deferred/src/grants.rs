//! Implements the proxy's `GrantTable` on top of the store, so that several proxies can share OAuth grants.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tollgate_proxy::{
    tenants::{GrantTable, LockedRow, RowLock, Trigger, VaultError, cache_saved_grant},
    toolkit::Context,
};
use tollgate_store::{Error, GrantLock, RefreshHold, Store};

use crate::tenants::POLL_EVERY;

/// The grants of a store.
pub struct StoredGrants(pub Store);

struct LockedGrant(GrantLock);

/// Polls for the OAuth tokens that other proxies save, so that this proxy has them in memory if the store
/// goes down.
pub async fn follow(store: &Store, context: &Context) {
    if !store.is_shared() {
        return;
    }
    let mut since = 0;
    loop {
        // The store logs its own failures.
        if let Ok(saved) = store.grants_saved_since(since).await {
            for (saved_at, record) in saved {
                cache_saved_grant(context, &record);
                // Advance to at least 1, so that rows without a timestamp (`saved_at` is 0) are read only
                // once.
                since = since.max(saved_at).max(1);
            }
        }
        sleep(POLL_EVERY).await;
    }
}

impl GrantTable for StoredGrants {
    fn id(&self) -> u64 {
        self.0.id()
    }

    fn is_shared(&self) -> bool {
        self.0.is_shared()
    }

    fn is_down(&self) -> bool {
        matches!(self.0.problem(), Some(Error::Unavailable(_) | Error::Misconfigured(_) | Error::Corrupt(_)))
    }

    /// Returns why the refresh is suspended, or `None` if it may run. A store that may be a restored copy
    /// suspends refreshes, because its refresh tokens may have been used already. `RefreshHold::Idle`
    /// suspends only those of unused tokens.
    fn suspension_reason(&self, trigger: Trigger) -> Option<&'static str> {
        match self.0.refresh_hold() {
            RefreshHold::Idle if trigger == Trigger::Request => None,
            hold => hold.warning(),
        }
    }

    fn records(&self, only_grant: Option<String>) -> BoxFuture<'_, Result<Vec<Bytes>, VaultError>> {
        Box::pin(async { self.0.grants(only_grant).await.or(Err(VaultError::StoreDown)) })
    }

    fn has_tenant_change_after(&self, version: u64) -> BoxFuture<'_, Result<bool, VaultError>> {
        Box::pin(async move {
            let changes = self.0.tenants_after(version.cast_signed()).await.or(Err(VaultError::StoreDown))?;
            Ok(!changes.is_empty())
        })
    }

    fn try_lock(&self, grant: String) -> BoxFuture<'_, Result<RowLock, VaultError>> {
        Box::pin(async {
            // The outer error is a failure of the store. The inner one says why the grant cannot be locked,
            // and is passed on.
            let locked = self.0.lock_grant(grant).await.or(Err(VaultError::StoreDown))?;
            let (lock, record) = locked.map_err(VaultError::Busy)?;
            Ok((Box::new(LockedGrant(lock)) as Box<dyn LockedRow>, record))
        })
    }
}

impl LockedRow for LockedGrant {
    fn save(&self, version: u64, record: Bytes) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(
            async move { self.0.save(version.cast_signed(), record).await.or(Err(VaultError::StoreDown)) },
        )
    }
}
