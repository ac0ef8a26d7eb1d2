//! Routes that acquire, renew and release permits, and report vendor responses.

use std::time::Duration;

use axum::extract::Path;
use http::{HeaderValue, StatusCode, header::RETRY_AFTER};
use serde_json::{Value, json};
use tollgate_definitions::json::wire_seconds;
use tollgate_presentation::json as render;
use tollgate_proto::v1::{
    AcquirePermitResponse, InvalidateResultsResponse, ReleasePermitResponse, RenewPermitResponse,
    ReportFeedbackResponse, ReportWorkResponse, acquire_permit_response::Decision,
};
use tonic::Status;

use super::{PlainResult, json as respond, request::PlainRequest};

/// The `Retry-After` value for a denial with no known end, which lasts until an operator acts.
const INDEFINITE_RETRY_AFTER: Duration = Duration::from_secs(60);

/// Grants a permit, or denies it with 429, because plain HTTP tools retry only after an error status.
pub async fn acquire(request: PlainRequest) -> PlainResult {
    let answer: AcquirePermitResponse = request.into_call("PermitService/AcquirePermit").await?;
    match answer.decision {
        Some(Decision::Granted(granted)) => Ok(respond(StatusCode::OK, &render::granted(&granted))),
        Some(Decision::Result(result)) => Ok(respond(StatusCode::OK, &render::shared_result(&result))),
        Some(Decision::Denied(denied)) => {
            let wait =
                denied.retry_after.map_or(INDEFINITE_RETRY_AFTER, |wait| wait.try_into().unwrap_or_default());
            let mut response = respond(StatusCode::TOO_MANY_REQUESTS, &render::denied(&denied));
            response.headers_mut().insert(RETRY_AFTER, retry_after(wait));
            Ok(response)
        }
        None => Err(Status::internal("there is no decision").into()),
    }
}

/// Formats a `Retry-After` value: whole seconds, rounded up, and at least 1.
pub fn retry_after(wait: Duration) -> HeaderValue {
    HeaderValue::from(wait.as_millis().div_ceil(1_000).clamp(1, u32::MAX.into()) as u32)
}

/// Extends a lease.
pub async fn renew(Path(id): Path<String>, mut request: PlainRequest) -> PlainResult {
    request.set_path_field("permit_id", &id)?;
    let answer: RenewPermitResponse = request.call("PermitService/RenewPermit").await?;
    Ok(respond(StatusCode::OK, &renewal_to_json(&id, &answer)))
}

/// A renewed permit as JSON.
pub fn renewal_to_json(id: &str, answer: &RenewPermitResponse) -> Value {
    json!({ "permit_id": id, "lease_seconds": wire_seconds(answer.lease) })
}

/// Releases a permit.
pub async fn release(Path(id): Path<String>, mut request: PlainRequest) -> PlainResult {
    request.set_path_field("permit_id", &id)?;
    let answer: ReleasePermitResponse = request.call("PermitService/ReleasePermit").await?;
    Ok(respond(StatusCode::OK, &release_to_json(&id, &answer)))
}

/// A released permit as JSON.
pub fn release_to_json(id: &str, answer: &ReleasePermitResponse) -> Value {
    json!({
        "permit_id": id,
        "held_for_seconds": wire_seconds(answer.held_for),
        "understood": answer.understood.as_ref().map(feedback_to_json),
    })
}

/// Reports a vendor's response.
pub async fn report(request: PlainRequest) -> PlainResult {
    let answer = request.call("PermitService/ReportFeedback").await?;
    Ok(respond(StatusCode::OK, &feedback_to_json(&answer)))
}

/// Converts the node's interpretation of a vendor response to JSON. `performed` says whether the vendor
/// carried the call out, and `limited` whether it refused the call because of a rate limit.
pub fn feedback_to_json(interpretation: &ReportFeedbackResponse) -> Value {
    json!({
        "performed": interpretation.verdict.and_then(|verdict| short_enum_name(verdict.performed().as_str_name())),
        "cause": interpretation.verdict.and_then(|verdict| short_enum_name(verdict.cause().as_str_name())),
        "retry": short_enum_name(interpretation.retry().as_str_name()).filter(|retry| retry != "unspecified"),
        "limited": interpretation.limited,
        "wait_seconds": wire_seconds(interpretation.wait),
        "retry_after_seconds": wire_seconds(interpretation.retry_after),
        "ignored_headers": interpretation.ignored_headers,
    })
}

/// Shortens the name of an enum value: `RETRY_NO` becomes `no`.
fn short_enum_name(name: &str) -> Option<String> {
    let (_prefix, word) = name.split_once('_')?;
    Some(word.to_ascii_lowercase())
}

/// Serves `ReportWork`, in which a client reports how its tasks and records ended. The node counts these
/// outcomes in its metrics.
pub async fn report_work(request: PlainRequest) -> PlainResult {
    let ReportWorkResponse {} = request.call("PermitService/ReportWork").await?;
    Ok(respond(StatusCode::OK, &json!({})))
}

/// Drops the stored results of vendor calls that clients share, for example when a webhook says that a record
/// has changed.
pub async fn invalidate(request: PlainRequest) -> PlainResult {
    let answer: InvalidateResultsResponse = request.call("PermitService/InvalidateResults").await?;
    Ok(respond(StatusCode::OK, &json!({ "invalidated": answer.invalidated })))
}
