//! Stores a deferred call, and responds with 202 once it is on disk.

use http::{Response, StatusCode};
use tollgate_proxy::{
    Body, ProxyError, Reason,
    toolkit::{Call, Source},
};
use tollgate_store::{Acceptance, Difference, ExistingCall, State};

use crate::{
    Deferred, api,
    forecast::{Forecast, needs_usage},
    new_call::{full, new_call, not_stored},
    request::Deferral,
    store_error,
};

/// Stores `call` for later sending, and returns a receipt: a 202 response with the call's id and its expected
/// send time.
///
/// If an earlier call has the same idempotency key, nothing is stored. The caller then gets the earlier
/// call's receipt, or an error if the two requests differ.
pub async fn accept(
    deferred: &Deferred,
    call: &mut Call,
    deferral: Box<Deferral>,
) -> Result<Response<Body>, ProxyError> {
    // Only a few large bodies may be in memory at once. The guard is held until the call is stored.
    // `ok` hides no error, because the semaphore is never closed.
    let _memory_guard = if call.upload.is_small() {
        None
    } else {
        call.wait.unless_shutdown(deferred.large_requests.acquire()).await?.ok()
    };
    let to_store = new_call(deferred, call, deferral).await?;
    // The read would only delay the receipt while the cluster is down.
    if needs_usage(&call.params.definition) && call.instance.definition.problem().is_none() {
        deferred.read_usage_if_missing(&call.upstream.context.client, &to_store.labels.resource).await;
    }

    let definition = Some(&*call.params.definition);
    let response = match deferred.store.accept(to_store).await.map_err(not_stored)? {
        Acceptance::Stored(id, position) => {
            deferred.wake(position.queue.id);
            let forecast = deferred.forecast_for_position(&position, definition);
            api::receipt(deferred, id, State::Waiting, &forecast)
        }
        Acceptance::Duplicate(earlier) if earlier.difference.is_some() => return Err(key_reused(&earlier)),
        // The store keeps a key for longer than its call.
        Acceptance::Duplicate(ExistingCall { id, state, is_erased: true, .. }) => {
            let warning = Some("the call with this key has finished, and its result has expired".to_owned());
            repeated(api::receipt(deferred, id, state, &Forecast { warning, ..Forecast::default() }))
        }
        Acceptance::Duplicate(ExistingCall { id, .. }) => {
            let record = deferred.store.records(vec![id]).await.map_err(store_error)?.pop();
            let record = record.ok_or_else(|| {
                ProxyError::unavailable(Reason::StoreUnavailable, "the earlier call has just expired")
            })?;
            let mut forecast = deferred.forecast_for_record(&record, definition);
            if record.state.is_dead() || record.state == State::Cancelled {
                let state = record.state.name();
                forecast.warning = Some(format!(
                    "the call with this key has the state `{state}`, and is sent again only by `tollgate calls retry`"
                ));
            }
            repeated(api::receipt(deferred, id, record.state, &forecast))
        }
        Acceptance::Full(exceeded_bound) => return Err(full(exceeded_bound)),
    };
    call.summary.source = Source::Store;
    Ok(response)
}

/// Marks the receipt of a call whose idempotency key the store already knows.
fn repeated(mut receipt: Response<Body>) -> Response<Body> {
    receipt.headers_mut().insert("tollgate-repeated", http::HeaderValue::from_static("true"));
    receipt
}

/// The error for a call that has the idempotency key of an earlier call, but differs from it.
fn key_reused(ExistingCall { id, difference, .. }: &ExistingCall) -> ProxyError {
    let problem = match difference {
        Some(Difference::Credential) => {
            "another credential; name the account in Tollgate-Subject on both calls, or use a new key"
        }
        _ => "another method, path or body; use a new key, or cancel that call if it waits or has failed",
    };
    let message = format!("the idempotency key belongs to {id}, which has {problem}");
    ProxyError::new(StatusCode::UNPROCESSABLE_ENTITY, Reason::IdempotencyKeyReused, message)
}
