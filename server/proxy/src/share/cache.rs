//! Answers that a route keeps.
//!
//! They are the cluster's shared results, so all proxies have the same cache, and one invalidation reaches them all. For a large
//! answer, the result only names a file. A proxy that lacks that file calls the vendor once, and fills it in.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::try_join_all;
use http::{StatusCode, header::AGE};
use prost::Message;
use tollgate_client::{Error, SharedResult};

use super::{alone, key, stored::Stored};
use crate::{
    call::Call,
    refusal::Refusal,
    upstream::Upstream,
    vendor::{self, Exchange, Fetched},
    watch::Source,
};

/// The most that the cluster keeps of one result.
const RESULT_BYTES_MAX: usize = 16 << 10;

/// Drops the cached answer, and gets a new one.
pub async fn refresh(call: &mut Call, time: Duration) -> Result<Exchange, Refusal> {
    let (upstream, key) = (call.upstream.clone(), key::of_cache(call));
    upstream.context.client.invalidate_result(upstream.resource(), &key).await?;
    fetch(call, time).await
}

pub async fn fetch(call: &mut Call, time: Duration) -> Result<Exchange, Refusal> {
    let (upstream, key) = (call.upstream.clone(), key::of_cache(call));
    (call.sharing.cache_key, call.sharing.is_cached) = (Some(key.clone()), true);
    let mut fetched = vendor::fetch(call).await?;
    // The route kept answers for longer when this one was stored.
    if matches!(&fetched, Fetched::Cache(result) if result.age > time) {
        upstream.context.client.invalidate_result(upstream.resource(), &key).await?;
        fetched = vendor::fetch(call).await?;
    }
    match fetched {
        Fetched::Vendor(mut exchange) => {
            exchange.kept = store(&upstream, keepable(&exchange), time).await.map(|result| (result, time));
            Ok(*exchange)
        }
        Fetched::Cache(result) => load(call, result).await,
    }
}

/// The encoded answer, if it is a complete success.
fn keepable(Exchange { response, ticket, .. }: &Exchange) -> Option<Vec<u8>> {
    let is_served = matches!(response.status(), StatusCode::OK | StatusCode::NO_CONTENT) && ticket.is_some();
    Stored::of(response).filter(|_| is_served).map(|stored| stored.encode_to_vec())
}

/// The result for the cluster: the answer itself, or the name of its file.
async fn store(upstream: &Upstream, answer: Option<Vec<u8>>, time: Duration) -> Option<Vec<u8>> {
    let answer = answer?;
    if answer.len() <= RESULT_BYTES_MAX {
        return Some(answer);
    }
    let file = super::disk::new_name(time);
    upstream
        .context
        .disk
        .as_ref()?
        .write(file.clone(), answer)
        .await
        .then(|| Stored::in_file(file).encode_to_vec())
}

async fn load(call: &mut Call, result: SharedResult) -> Result<Exchange, Refusal> {
    let disk = call.upstream.context.disk.clone();
    let mut stored = Stored::decode(result.bytes.as_slice()).unwrap_or_default();
    let file = stored.file.clone();
    if let Some(disk) = &disk
        && let Some(bytes) = disk.read(file.clone()).await
    {
        stored = Stored::decode(bytes).unwrap_or_default();
    }
    if let Some(mut response) = stored.into_response() {
        response.headers_mut().insert(AGE, result.age.as_secs().into());
        call.summary.source = Source::Cache;
        return Ok(Exchange::without_permit(response));
    }
    call.sharing.cache_key = None;
    let exchange = alone(call).await?;
    if let (Some(disk), Some(answer)) = (disk, keepable(&exchange)) {
        disk.write(file, answer).await;
    }
    Ok(exchange)
}

/// Drops the answers whose keys begin with these prefixes, and returns how many there were.
pub async fn forget(upstream: &Upstream, prefixes: &BTreeSet<String>) -> Result<u64, Error> {
    let client = &upstream.context.client;
    let dropped = prefixes.iter().map(|prefix| client.invalidate_results(upstream.resource(), prefix));
    Ok(try_join_all(dropped).await?.iter().sum())
}
