//! Plain HTTP routes, for people and for tools without gRPC or Connect. They return the same JSON as the
//! command line.

pub(super) mod body;
mod error;
mod history;
mod overview;
mod permits;
mod plan;
mod request;
mod resources;

use axum::{
    Router,
    extract::Request,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use http::{HeaderValue, StatusCode, header::CONTENT_TYPE};
use serde_json::Value;

pub use self::{
    error::Error,
    permits::{feedback_to_json, release_to_json, renewal_to_json},
    resources::page_to_json,
};
use super::{SharedState, openapi};

/// The result of the handler of a plain HTTP route (`/v1/...`).
type PlainResult = Result<Response, Error>;

/// Returns the plain HTTP routes under `/v1`, which take and return JSON without gRPC or Connect.
pub fn routes() -> Router<SharedState> {
    Router::new()
        .route("/v1/permits", post(permits::acquire))
        .route("/v1/permits/{id}/renew", post(permits::renew))
        .route("/v1/permits/{id}/release", post(permits::release))
        .route("/v1/feedback", post(permits::report))
        .route("/v1/work", post(permits::report_work))
        .route("/v1/results/invalidate", post(permits::invalidate))
        .route("/v1/resources", get(resources::list))
        // Use a wildcard, because resource names contain slashes.
        .route(
            "/v1/resources/{*name}",
            get(resources::get)
                .put(resources::put)
                .delete(resources::delete)
                .fallback(resources::no_such_method),
        )
        .route("/v1/overview", get(overview::overview))
        .route("/v1/alerts", get(overview::alerts))
        .route("/v1/cluster", get(overview::cluster))
        .route("/v1/history", get(history::history))
        .route("/v1/audit", get(history::audit))
        .route("/v1/plan", post(plan::estimate))
        .route("/openapi.json", get(openapi::document))
}

/// Responds with 405 to a request whose path does not support its method.
pub async fn no_such_method(request: Request) -> Error {
    let method = request.method();
    let path = request.uri().path();
    Error::wrong_method(&format!("there is no {method} at {path}: /openapi.json lists all routes"))
}

/// Builds a JSON response.
pub fn json(status: StatusCode, value: &Value) -> Response {
    let content_type = HeaderValue::from_static("application/json");
    (status, [(CONTENT_TYPE, content_type)], value.to_string()).into_response()
}
