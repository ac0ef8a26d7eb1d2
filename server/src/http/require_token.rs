//! If tokens are required, a request without one gets no information.

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};

use super::{SharedState, connect, dashboard, plain::Error};
use crate::accept::OtherSide;

/// Refuses unknown callers. Calls of the API are left to the services behind, which find out the same. The files of the dashboard say
/// nothing of this cluster, and a browser can only show a token once it has them.
pub async fn require_token(State(state): State<SharedState>, request: Request, next: Next) -> Response {
    let access = &state.node.access;
    let is_for_all = connect::is_call(request.uri().path()) || dashboard::is_asked_for(&request);
    if access.is_required() && !is_for_all {
        let other_side = OtherSide::of(request.extensions());
        if let Err(failure) = access.identify(request.headers(), other_side).await {
            return Error::from(failure).into_response();
        }
    }
    next.run(request).await
}
