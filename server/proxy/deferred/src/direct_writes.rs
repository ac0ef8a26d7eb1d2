//! Remembers this proxy's direct writes, so that the repeat of a deferred update does not undo a newer write.
//!
//! The writes are kept only in memory, because a direct call must not wait for the store.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
};

use http::{Response, uri::Authority};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::time::Instant;
use tollgate_proxy::{
    Body, ProxyError,
    toolkit::{Call, perform},
};
use tollgate_store::{CallId, Millis, Store};

use crate::recent::RecentMap;

#[derive(Default)]
pub struct DirectWrites {
    hasher: RandomState,
    /// The number of unfinished writes to each path.
    pending: Mutex<HashMap<PathHash, usize>>,
    succeeded_at: Mutex<RecentMap<PathHash, Millis>>,
    /// When the last successful write to each host arrived.
    last_success_by_host: Mutex<RecentMap<Authority, Instant>>,
    /// For some deferred calls, the time up to which they may overwrite direct writes.
    may_overwrite_until: Mutex<RecentMap<CallId, Millis>>,
}

/// Identifies a path of a resource. It ignores teams and subjects, because they can write to the same record.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct PathHash(u64);

/// Counts a write as pending until it ends, or its caller hangs up.
struct PendingWrite<'a> {
    writes: &'a DirectWrites,
    path: PathHash,
}

impl DirectWrites {
    /// Performs a direct call, and records it if it is a write.
    pub async fn perform(&self, call: &mut Call, store: &Store) -> Result<Response<Body>, ProxyError> {
        let path = self.path(&call.instance.name, call.head.target.path());
        let write = (!call.only_reads()).then(|| PendingWrite::begin(self, path));
        let arrived = Instant::now();
        let response = perform(call).await?;
        if write.is_some() && response.status().is_success() {
            self.succeeded_at.lock().insert(path, store.now());
            self.last_success_by_host.lock().insert(call.instance.origin.authority().clone(), arrived);
        }
        Ok(response)
    }

    /// Hashes the path of `target`. Programs differ in whether they encode characters such as `@`.
    pub fn path(&self, resource: &str, target: &str) -> PathHash {
        let path = target.split_once('?').map_or(target, |(path, _)| path).trim_end_matches('/');
        PathHash(self.hasher.hash_one((resource, percent_decode_str(path).decode_utf8_lossy())))
    }

    pub fn is_pending(&self, path: PathHash) -> bool {
        self.pending.lock().contains_key(&path)
    }

    pub fn has_succeeded_since(&self, path: PathHash, time: Millis) -> bool {
        self.succeeded_at.lock().get(&path).is_some_and(|succeeded_at| succeeded_at > time)
    }

    pub fn last_success_at(&self, host: &Authority) -> Option<Instant> {
        self.last_success_by_host.lock().get(host)
    }

    /// Lets an operator's retry of the call overwrite the direct writes so far.
    pub fn allow_retry(&self, id: CallId, now: Millis) {
        self.may_overwrite_until.lock().insert(id, now);
    }

    /// Whether a repeat of the call would undo a newer write.
    pub fn forbids_repeat(&self, path: PathHash, id: CallId, accepted_at: Millis) -> bool {
        let since = self.may_overwrite_until.lock().get(&id).unwrap_or(accepted_at);
        self.has_succeeded_since(path, since)
    }
}

impl<'a> PendingWrite<'a> {
    fn begin(writes: &'a DirectWrites, path: PathHash) -> PendingWrite<'a> {
        *writes.pending.lock().entry(path).or_default() += 1;
        PendingWrite { writes, path }
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        let mut pending = self.writes.pending.lock();
        if let Some(count @ 2..) = pending.remove(&self.path) {
            pending.insert(self.path, count - 1);
        }
    }
}
