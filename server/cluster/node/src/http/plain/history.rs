//! Routes for the history of vendor calls, and for the audit log.

use tollgate_presentation::json as render;

use super::{PlainResult, request::PlainRequest};
use crate::http::offload;

/// Serves `GET /v1/history`: the call history of a span of the last week.
pub async fn history(request: PlainRequest) -> PlainResult {
    let history = request.call("HistoryService/GetHistory").await?;
    Ok(offload::json(move || render::history(&history)).await)
}

/// Serves `GET /v1/audit`: a page of the audit log.
pub async fn audit(request: PlainRequest) -> PlainResult {
    let page = request.call("HistoryService/ListAuditEvents").await?;
    Ok(offload::json(move || render::audit(&page)).await)
}
