//! Long polls: attempts of a permit request that end early, while the request keeps its place in the queue.
//!
//! A load balancer takes a request that is silent for a minute for a dead node. So clients split a long wait
//! into short attempts with one request id. The leader sees the whole `max_wait`, and passes the place from
//! each attempt to the next.

use std::{num::NonZeroU32, time::Duration};

use http::HeaderName;
use tokio::time::{sleep, timeout};
use tollgate_definitions::message::Invalid;
use tollgate_limiter::Nanos;
use tollgate_proto::v1;
use tollgate_replica::{
    call::{Call, ReplicaError, Reply},
    replies::ReplyResult,
};
use tonic::metadata::MetadataMap;

use crate::{
    router::{RoutedCall, Router},
    status::ApiError,
};

/// How long a request stays in the queue after its poll has ended. The client's next attempt must arrive
/// within this time.
const PLACE_KEPT_FOR: Duration = Duration::from_secs(2);

/// Even the shortest poll waits this long for a definition, so that it does not fail at a healthy node.
const DEFINITION_WAIT_MIN: Duration = Duration::from_millis(250);

static LENGTH_MS: HeaderName = HeaderName::from_static("tollgate-long-poll-ms");

/// The length of the poll, if the request is one.
pub(super) fn length(
    metadata: &MetadataMap,
    request: &v1::AcquirePermitRequest,
) -> Result<Option<Duration>, Invalid> {
    let Some(value) = metadata.as_ref().get(&LENGTH_MS) else { return Ok(None) };
    let Some(millis) = value.to_str().ok().and_then(|text| text.parse::<NonZeroU32>().ok()) else {
        return Err(Invalid::field(LENGTH_MS.as_str(), "must be a positive number of milliseconds"));
    };
    if request.request_id.is_empty() {
        return Err(Invalid::field(
            "request_id",
            "is required in a long poll, to recognise the next attempt",
        ));
    }
    Ok(Some(Duration::from_millis(millis.get().into())))
}

/// Waits for the definitions that a request needs. A poll waits for at most its `length`.
pub(super) async fn within<T>(
    length: Option<Duration>,
    needed: impl Future<Output = T>,
) -> Result<T, ApiError> {
    let Some(length) = length else { return Ok(needed.await) };
    timeout(length.max(DEFINITION_WAIT_MIN), needed).await.map_err(|_elapsed| ReplicaError::NoLeader.into())
}

/// Sends a request to the leader, and waits for at most `length`.
pub(super) async fn route(router: Router, mut routed: RoutedCall, length: Duration) -> ReplyResult {
    // A poll that reaches no leader is in no queue. It must fail, so that its client tries another node.
    routed.find_leader_within(length);
    let mut waited = Nanos(u64::try_from(length.as_nanos()).unwrap_or(u64::MAX));
    if let Call::Command { wait: Some(wait), .. } = &mut routed.call {
        wait.long_poll = Some(waited);
        waited = waited + wait.before();
    }
    let mut routing = Box::pin(async move { router.route(&mut routed).await });
    if let Ok(reply) = timeout(length, &mut routing).await {
        return reply;
    }
    tokio::spawn(async move {
        sleep(PLACE_KEPT_FOR).await;
        // This cancels the request. If it has been granted since, and no later attempt has its permit, the
        // permit is given back.
        drop(routing);
    });
    Ok(Reply::end_of_long_poll(waited))
}
