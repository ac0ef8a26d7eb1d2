//! The response cache, for routes that enable it.
//!
//! Each proxy stores responses on its own disk, and asks the cluster before each use whether they are still
//! valid. Small responses are also stored in the cluster as shared results, so that one vendor call serves
//! all proxies.
//!
//! Each invalidation raises the cache's *version* in the cluster. A response is stored with the version from
//! before its call, and is valid until its key is invalidated at a later version. The *epoch* tells this
//! cluster from earlier ones.
//!
//! The cluster *blocks* a key while a write to it is in flight. The proxy then neither serves nor stores a
//! response for it.

use std::time::Duration;

use bytes::Bytes;
use http::{Response, header::AGE};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use tollgate_client::{
    Client, SharedResult,
    v1::{CheckCacheRequest, CheckCacheResponse},
};
use tollgate_runtime::clock;
use tracing::warn;

use super::{
    LookupResult, access,
    cacheable::{has_warning, is_cacheable, is_miss},
    key,
    record_ids::other_id,
    serve,
};
use crate::{
    call::{
        Call,
        sharing::{Entry, KeyForm, KeyScope},
    },
    credential::instance_of,
    parts::{body::Buffered, proxy_error::ProxyError, reason::Reason},
    phase::{
        relay::{self, HasLinks},
        send::{Exchange, ResultToShare},
    },
    state::{
        cache::{Lookup, Record, StoredResponse},
        health::Source,
        waiting::DECISION_TIME,
    },
};

/// The maximum size of a response that is stored in the cluster for other proxies to use.
const RESULT_BYTES_MAX: usize = 16 << 10;

/// If a response cannot be shared, the proxy stores an empty result in the cluster for this long. That result
/// tells other proxies to call the vendor themselves.
const UNSHARED_FOR: Duration = Duration::from_secs(5);

/// The longest time that a call waits for the cache to become usable. When a proxy starts to cache a
/// resource, the cluster blocks that cache briefly, and this time covers that delay.
const BLOCKED_WAIT_MAX: Duration = Duration::from_millis(500);

/// Invalidates the call's cached response in all proxies.
pub async fn invalidate(call: &Call) -> Result<(), ProxyError> {
    let prefix = key::in_cluster(call, &key::response_hash(call));
    call.wait
        .unless_shutdown(cluster_client(call).invalidate_results(&call.instance.name, &prefix))
        .await??;
    Ok(())
}

/// Asks the cluster whether the call may use the cache, and which versions of its cached response are valid.
/// Stores the answer in `call.sharing`, where an `entry` of `None` disables caching for this call.
///
/// Returns the cache key's *generation*: its oldest valid version as text, which changes each time that key
/// is invalidated.
pub async fn prepare_entry(call: &mut Call) -> Result<String, ProxyError> {
    let hash = key::response_hash(call);
    let request =
        CheckCacheRequest { resource: call.instance.name.to_string(), key: key::in_cluster(call, &hash) };

    let mut validity = call.wait.unless_shutdown(cluster_client(call).check_cache(request.clone())).await??;
    if let Some(time) =
        blocked_for(validity).filter(|time| *time <= BLOCKED_WAIT_MAX.min(call.wait.remaining()))
    {
        call.wait.unless_shutdown(sleep(time)).await?;
        validity = call.wait.unless_shutdown(cluster_client(call).check_cache(request.clone())).await??;
    }
    call.upstream.last_failure.resolve(Reason::ClusterUnavailable);
    let generation = validity.oldest_valid_version.to_string();
    if blocked_for(validity).is_none() {
        // `alias_version` matters only for writes. Permit requests with the same `coalesce_key` share one
        // response.
        call.sharing.entry = Some(Box::new(Entry { hash, validity, alias_version: 0 }));
        call.sharing.coalesce_key = Some(request.key + &generation);
    } else {
        call.sharing.entry = None;
        call.sharing.coalesce_key = None;
    }
    Ok(generation)
}

/// How long the cluster still blocks the cache. `None` if the cache is usable now.
fn blocked_for(validity: CheckCacheResponse) -> Option<Duration> {
    Duration::try_from(validity.usable_in?).ok()
}

/// Looks for a valid response on this proxy's disk.
pub async fn read_from_disk(call: &mut Call) -> Result<LookupResult, ProxyError> {
    let Some(disk) = call.upstream.context.disk.get() else { return Ok(LookupResult::Nothing) };
    let Some(lookup) = disk_lookup(call) else { return Ok(LookupResult::Nothing) };
    let Some(hit) = call.wait.until(Instant::now() + disk_timeout(call), disk.read(lookup)).await?.flatten()
    else {
        return Ok(LookupResult::Nothing);
    };
    let Ok(stored) = StoredResponse::decode(hit.head) else {
        warn!("ignoring a damaged response in the cache");
        return Ok(LookupResult::Nothing);
    };
    let age_seconds = clock::unix_seconds().saturating_sub(hit.stored_at);
    if lifetime(call, &stored).is_none_or(|time| age_seconds > time.as_secs()) {
        return Ok(LookupResult::Nothing);
    }

    let has_links = HasLinks(stored.has_links);
    let mut found = serve(call, stored, Source::Cache);
    if let LookupResult::Response(response) = &mut found {
        *response.body_mut() = hit.body;
        response.extensions_mut().insert(has_links);
        response.headers_mut().insert(AGE, age_seconds.into());
    }
    Ok(found)
}

/// The conditions that a response on disk must meet. `None` if [`prepare_entry`] has disabled caching.
fn disk_lookup(call: &Call) -> Option<Lookup> {
    let entry = call.sharing.entry.as_ref()?;
    let validity = entry.validity;
    Some(Lookup {
        key: entry.disk_key(),
        epoch: validity.epoch,
        versions: validity.oldest_valid_version..=validity.version,
        // The route's cache lifetime may have been shortened since the response was stored.
        stored_since: clock::unix_seconds()
            .saturating_sub(call.sharing.cache_lifetime.unwrap_or_default().as_secs()),
    })
}

/// Decodes a cached response that the cluster returned instead of a permit. Returns `None` if the call cannot
/// use it and needs its own permit.
pub async fn serve_from_cluster(call: &mut Call, result: SharedResult) -> Option<Response<Buffered>> {
    // Clear the key, so that a further permit request gets a permit instead of this result again.
    call.sharing.coalesce_key = None;
    let is_fresh = |stored: &StoredResponse| lifetime(call, stored).is_some_and(|time| result.age <= time);
    let stored = StoredResponse::decode(Bytes::from(result.bytes)).ok().filter(is_fresh)?;
    match serve(call, stored.clone(), Source::Cache) {
        LookupResult::Response(mut response) => {
            write_to_disk(call, stored, result.age).await;
            response.headers_mut().insert(AGE, result.age.as_secs().into());
            Some(response)
        }
        // The cached response is for other credentials. Switch to a cache key that includes this call's
        // credentials, so that this call's response does not replace it.
        LookupResult::Private => {
            call.sharing.key_form = KeyForm::OneProgram;
            call.sharing.key_scope = KeyScope::OneCaller;
            let hash = key::response_hash(call);
            if let Some(entry) = &mut call.sharing.entry {
                entry.hash = hash;
            }
            None
        }
        LookupResult::Nothing => None,
    }
}

/// Caches the vendor's response on disk if it is a complete success, or a "not found" on a route with
/// `cache_misses`. Also sets `exchange.shared_result` to the result that the permit's release will store in
/// the cluster for other proxies.
pub async fn store(call: &Call, exchange: &mut Exchange) {
    // A failed attempt has already released its permit.
    let holds_permit = exchange.ticket.is_some();
    if !holds_permit {
        return;
    }
    // Unless the response can be shared, an empty result tells other proxies to call the vendor themselves.
    let mut shared_result = ResultToShare { bytes: Vec::new(), lifetime: UNSHARED_FOR };
    if fits_entry(call, &exchange.response)
        && let Some(mut stored) = access::copy(call, &exchange.response)
    {
        stored.is_miss = is_miss(&call.params.route, &exchange.response);
        if let Some(time) = lifetime(call, &stored)
            && !has_warning(call, &exchange.response)
            && is_cacheable(&exchange.response).await
        {
            stored.has_links = relay::has_links(call, &exchange.response).await;
            if stored.encoded_len() <= RESULT_BYTES_MAX {
                shared_result = ResultToShare { bytes: stored.encode_to_vec(), lifetime: time };
            }
            let age = Duration::ZERO;
            write_to_disk(call, stored, age).await;
        }
    }
    exchange.shared_result = if call.sharing.coalesce_key.is_some() { Some(shared_result) } else { None };
}

/// Whether the response belongs under the cache key that was computed before the call was sent.
fn fits_entry(call: &Call, response: &Response<Buffered>) -> bool {
    // The cache key includes the vendor credential, whose file may have changed while the call waited.
    let is_key_unchanged =
        call.sharing.entry.as_ref().is_some_and(|entry| entry.hash == key::response_hash(call));
    // The vendor may return a record with a different id than the caller asked for, as it does for merged
    // contacts. A later write to the returned id would not invalidate this cache entry.
    let is_other_record = call.params.records.as_ref().is_some_and(|records| {
        let asks_by_numeric_id = records.iter().all(|id| id.parse::<u64>().is_ok());
        asks_by_numeric_id && other_id(records, response).is_some()
    });
    is_key_unchanged && !is_other_record
}

/// How long the call's route keeps this response. `None` if it does not.
fn lifetime(call: &Call, stored: &StoredResponse) -> Option<Duration> {
    let time = if stored.is_miss {
        // A "not found" is kept for the shorter time, and not at all if either is `None`.
        call.sharing.cache_lifetime.min(call.params.route.cache_misses)
    } else {
        call.sharing.cache_lifetime
    };
    time.filter(|time| !time.is_zero())
}

/// Writes a response to the cache on disk. Stops waiting for the disk after [`disk_timeout`].
pub fn write_to_disk(call: &Call, stored: StoredResponse, age: Duration) -> impl Future<Output = ()> + use<> {
    let record = disk_record(call, stored, age);
    let disk = call.upstream.context.disk.get().cloned();
    let time = disk_timeout(call);
    async move {
        if let Some((disk, record)) = disk.zip(record) {
            let _ = timeout(time, disk.write(record)).await;
        }
    }
}

/// `None` if the response must not be cached, for example because its tenant was removed.
fn disk_record(call: &Call, stored: StoredResponse, age: Duration) -> Option<Record> {
    let entry = call.sharing.entry.as_ref()?;
    let lifetime = lifetime(call, &stored)?;
    call.instance.check_tenant().ok()?;
    let validity = entry.validity;

    // Label the response with its customer, so that it is erased when that customer is removed.
    let tenant = &call.instance.tenant;
    let tenant = if call.upstream.selector.by_tenant {
        Some((instance_of(call.upstream.resource(), &tenant.name), tenant.removed_at))
    } else {
        None
    };
    let stored_at = clock::unix_seconds().saturating_sub(age.as_secs());
    let (head, body) = stored.split();
    Some(Record {
        key: entry.disk_key(),
        tenant,
        epoch: validity.epoch,
        version: validity.version,
        stored_at,
        expires_at: stored_at + lifetime.as_secs(),
        head,
        body,
    })
}

/// The timeout for reading or writing the cache on disk. It is a fraction of the call's remaining wait, so
/// that the call still has time to go to the vendor if the disk stalls.
fn disk_timeout(call: &Call) -> Duration {
    (call.wait.remaining() / 4).max(DECISION_TIME)
}

/// A client of the cluster whose requests time out at this call's deadline for the cluster.
pub fn cluster_client(call: &Call) -> Client {
    call.upstream.context.client.clone().with_deadline(call.wait.cluster_deadline() - Instant::now())
}
