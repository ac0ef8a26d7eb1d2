//! What the fleet did to its vendors, and who changed what.

use tollgate_presentation::json as shown;

use super::{PlainResult, request::PlainRequest};
use crate::http::aside;

/// The history of a period.
pub async fn history(asked: PlainRequest) -> PlainResult {
    let history = asked.call("HistoryService/GetHistory").await?;
    Ok(aside::json(move || shown::history(&history)).await)
}

/// A page of the audit log.
pub async fn audit(asked: PlainRequest) -> PlainResult {
    let page = asked.call("HistoryService/ListAuditEvents").await?;
    Ok(aside::json(move || shown::audit(&page)).await)
}
