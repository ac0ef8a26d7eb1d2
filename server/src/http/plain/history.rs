//! What the fleet did to its vendors.

use tollgate_presentation::json as shown;

use super::{PlainResult, json_aside, request::PlainRequest};

/// The history of a period.
pub async fn history(asked: PlainRequest) -> PlainResult {
    let history = asked.call("HistoryService/GetHistory").await?;
    json_aside(move || shown::history(&history)).await
}
