//! Caches resource definitions on a node. A permit request can state the URL path of its vendor call, and
//! `grpc/routes.rs` then needs the definition to derive the call's operation and cost. The cache avoids a
//! query to the replica for each such request.

use std::{num::NonZeroUsize, sync::Arc, time::Duration};

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;
use tollgate_limiter::{Resource, ResourceName};
use tollgate_replica::call::{Call, Query, ReplicaError, Reply};

use crate::router::Router;

const DEFINITIONS_KEPT: NonZeroUsize = NonZeroUsize::new(10_000).expect("it is not 0");

/// A cached definition is read again after this time.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// Timeout for fetching a resource's definition. A `StreamPermits` stream sends no responses while it waits.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A resource's definition, or `None` if there is no such resource.
pub(crate) type Lookup = Result<Option<Arc<Resource>>, ReplicaError>;

/// The most recently used definitions. Clones share the cache.
#[derive(Clone, Debug)]
pub struct DefinitionCache(Arc<Mutex<LruCache<ResourceName, CachedDefinition>>>);

#[derive(Debug)]
struct CachedDefinition {
    resource: Arc<Resource>,
    /// When the node last tried to fetch the definition.
    fetched_at: Instant,
}

impl Default for DefinitionCache {
    fn default() -> DefinitionCache {
        DefinitionCache(Arc::new(Mutex::new(LruCache::sparse(DEFINITIONS_KEPT))))
    }
}

impl DefinitionCache {
    /// Returns a resource's cached definition, or fetches and caches it. Uses a stale entry if the fetch
    /// fails.
    pub(crate) async fn get_or_fetch(&self, router: &Router, name: &ResourceName) -> Lookup {
        let now = Instant::now();
        let mut stale = None;
        if let Some(cached) = self.0.lock().get_mut(name) {
            if now - cached.fetched_at < FRESH_FOR {
                return Ok(Some(cached.resource.clone()));
            }
            // Only this request fetches the definition again. Concurrent requests use the stale entry.
            cached.fetched_at = now;
            stale = Some(cached.resource.clone());
        }

        self.fetch(router, name).await.or_else(|error| stale.map(Some).ok_or(error))
    }

    /// Fetches the current definition from the leader, and caches it.
    pub(crate) async fn fetch(&self, router: &Router, name: &ResourceName) -> Lookup {
        let fetched_at = Instant::now();
        // The query carries no token: a token that may acquire permits need not be allowed to read
        // definitions.
        match router.call_local_first(Call::Query(Query::Resource(name.clone())), READ_TIMEOUT).await {
            Ok(Reply::Resource(Some(stored))) => {
                let resource = Arc::new(stored.resource);
                let cached = CachedDefinition { resource: resource.clone(), fetched_at };
                self.0.lock().put(name.clone(), cached);
                Ok(Some(resource))
            }
            // The resource does not exist, or no longer does.
            Ok(_) => {
                self.0.lock().pop(name);
                Ok(None)
            }
            // Report any failure as `NoLeader`, which tells the client that its request was not executed and
            // is safe to retry.
            Err(_) => Err(ReplicaError::NoLeader),
        }
    }
}
