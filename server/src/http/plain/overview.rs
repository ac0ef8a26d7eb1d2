//! What the dashboard opens with: the resources and the nodes.

use http::StatusCode;
use tollgate_presentation::json as shown;

use super::{PlainResult, json as respond, request::PlainRequest};
use crate::http::aside;

/// A page of resources, those first that need attention.
pub async fn overview(asked: PlainRequest) -> PlainResult {
    let overview = asked.call("OverviewService/GetOverview").await?;
    Ok(aside::json(move || shown::overview(&overview)).await)
}

/// The members and their health.
pub async fn cluster(asked: PlainRequest) -> PlainResult {
    let cluster = asked.call("ClusterService/GetCluster").await?;
    Ok(respond(StatusCode::OK, &shown::cluster(&cluster)))
}
