//! Authenticates requests to the HTTP routes, if the node requires tokens.

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use tollgate_net::accept::RemotePeer;

use super::{SharedState, connect, dashboard, plain::Error};

/// Middleware that refuses unauthenticated callers. It skips Connect calls, which the gRPC services
/// authenticate. It also skips the dashboard's files, which contain no cluster data, and which a browser
/// needs before it can send a token.
pub async fn require_token(State(state): State<SharedState>, request: Request, next: Next) -> Response {
    let access = &state.node.access;
    let is_exempt = connect::is_call(request.uri().path()) || dashboard::is_file_request(&request);
    if access.is_required() && !is_exempt {
        let remote_peer = RemotePeer::of(request.extensions());
        if let Err(failure) = access.identify(request.headers(), remote_peer).await {
            return Error::from(failure).into_response();
        }
    }
    next.run(request).await
}
