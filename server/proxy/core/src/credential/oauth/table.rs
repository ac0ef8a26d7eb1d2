//! The interface to the database that stores OAuth grants. A crate above the proxy implements it.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::error::VaultError;

/// The cause of a refresh.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    /// A call needs the access token, or a tenant is being connected.
    Request,
    /// The proxy keeps the grant fresh by itself.
    Upkeep,
}

/// The proxy's store, as far as grants need it.
///
/// Only a shared store keeps the records. With an unshared store, the proxy keeps them in files, and asks the
/// store only for its [`suspension_reason`](Self::suspension_reason).
pub trait GrantTable: Send + Sync {
    /// The store's id. When a record moves from a file into the store, this id is left in the file.
    fn id(&self) -> u64;

    /// Whether several proxies can use the store.
    fn is_shared(&self) -> bool;

    /// Whether the last write failed to reach the store.
    fn is_down(&self) -> bool;

    /// Why refreshes with this trigger are suspended until an operator acts, or `None` if they may run. A
    /// store suspends them if it may be a copy, whose refresh tokens may have been used already.
    fn suspension_reason(&self, trigger: Trigger) -> Option<&'static str>;

    /// Reads the serialized records of all grants. If `only` is set, reads just the record of the grant with
    /// that id.
    fn records(&self, only: Option<String>) -> BoxFuture<'_, Result<Vec<Bytes>, VaultError>>;

    /// Whether a tenant has been connected or removed after the change with this version.
    fn has_tenant_change_after(&self, version: u64) -> BoxFuture<'_, Result<bool, VaultError>>;

    /// Locks a grant, and returns its record, which is empty at first.
    fn try_lock(&self, grant: String) -> BoxFuture<'_, Result<RowLock, VaultError>>;
}

/// A locked row with its record.
pub type RowLock = (Box<dyn LockedRow>, Bytes);

/// The exclusive right to use and replace a grant's record in the store. It ends when this is dropped.
pub trait LockedRow: Send + Sync {
    /// Replaces the record. An empty record erases the grant, whatever the `version`.
    ///
    /// `version` rises whenever the vendor replaces the refresh token, so that a late write cannot bring back
    /// an old token. A version above the stored version is saved even if the lock was lost. An equal version
    /// needs the lock, and a lower version is ignored.
    fn save(&self, version: u64, record: Bytes) -> BoxFuture<'_, Result<(), VaultError>>;
}
