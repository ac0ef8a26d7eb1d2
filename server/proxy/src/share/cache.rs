//! Answers that a route keeps.
//!
//! They are the cluster's shared results, so all proxies have the same cache, and one invalidation reaches them all. For a large
//! answer, the result only names a file. A proxy that lacks that file calls the vendor once, and fills it in.

use std::time::Duration;

use http::{Response, StatusCode, header::AGE};
use prost::Message;
use tollgate_client::SharedResult;
use tracing::warn;

use super::{Sharing, alone, key, stored::Stored};
use crate::{
    body::{Body, Buffered},
    call::Call,
    refusal::Refusal,
    relay::relay,
    upstream::Upstream,
    vendor::{self, Exchange, Fetched},
    watch::Source,
};

/// The most that the cluster keeps of one result.
const RESULT_BYTES_MAX: usize = 16 << 10;

pub async fn answer(call: &mut Call, time: Duration, wants_fresh: bool) -> Result<Response<Body>, Refusal> {
    let (upstream, key) = (call.upstream.clone(), key::of_cache(call));
    let forget = || upstream.context.client.invalidate_result(upstream.resource(), &key);
    if wants_fresh {
        forget().await?;
    }
    call.sharing = Sharing::Cluster(key.clone());
    let mut fetched = vendor::fetch(call).await?;
    // The route kept answers for longer when this one was stored.
    if matches!(&fetched, Fetched::Cache(result) if result.age > time) {
        forget().await?;
        fetched = vendor::fetch(call).await?;
    }
    match fetched {
        Fetched::Vendor(exchange) => {
            let result = store(&upstream, keepable(&exchange), time).await;
            Ok(relay(call, *exchange, result.map(|result| (result, time))))
        }
        Fetched::Cache(result) => {
            let exchange = load(call, result, wants_fresh).await?;
            Ok(relay(call, exchange, None))
        }
    }
}

/// The encoded answer, if it is a complete success.
fn keepable(Exchange { response, ticket }: &Exchange) -> Option<Vec<u8>> {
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

async fn load(call: &mut Call, result: SharedResult, wants_fresh: bool) -> Result<Exchange, Refusal> {
    let disk = call.upstream.context.disk.clone();
    let mut stored = Stored::decode(result.bytes.as_slice()).unwrap_or_default();
    let file = stored.file.clone();
    if let Some(disk) = &disk
        && let Some(bytes) = disk.read(file.clone()).await
    {
        stored = Stored::decode(bytes).unwrap_or_default();
    }
    let cached: Option<Response<Buffered>> = stored.into_response().filter(|_| !wants_fresh);
    if let Some(mut response) = cached {
        response.headers_mut().insert(AGE, result.age.as_secs().into());
        call.summary.source = Source::Cache;
        return Ok(Exchange { response, ticket: None });
    }
    call.sharing = Sharing::Disk;
    let exchange = alone(call).await?;
    if let (Some(disk), Some(answer)) = (disk, keepable(&exchange)) {
        disk.write(file, answer).await;
    }
    Ok(exchange)
}

/// Drops what a write through the proxy has made stale.
pub fn forget_written(call: &Call) -> impl Future<Output = ()> + use<> {
    let was_granted = !call.summary.permit_id.is_empty();
    let stale = (was_granted && call.upstream.config.has_cache())
        .then(|| (call.upstream.clone(), key::written_by(call)));
    async move {
        let Some((upstream, prefix)) = stale else { return };
        if let Err(error) = upstream.context.client.invalidate_results(upstream.resource(), &prefix).await {
            warn!(resource = upstream.resource(), %error, "cached answers were not dropped after a write");
        }
    }
}
