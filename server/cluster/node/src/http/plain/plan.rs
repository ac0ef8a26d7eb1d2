//! The route that estimates how long planned work would take.

use http::StatusCode;
use prost::Message;
use tollgate_presentation::json as render;
use tollgate_proto::v1::{EstimateWorkRequest, EstimateWorkResponse};
use tonic::Status;

use super::{
    PlainResult, json as respond,
    request::{PlainRequest, encode_input},
};

const METHOD: &str = "PlanningService/EstimateWork";

/// Serves `POST /v1/plan`.
pub async fn estimate(request: PlainRequest) -> PlainResult {
    let encoded = encode_input(METHOD, &request.fields)?;
    let plan: EstimateWorkResponse = request.call_with_protobuf(METHOD, &encoded).await?;

    // The JSON response repeats fields of the request.
    let work = EstimateWorkRequest::decode(&*encoded).map_err(|error| Status::internal(error.to_string()))?;
    Ok(respond(StatusCode::OK, &render::plan(&work, &plan)))
}
