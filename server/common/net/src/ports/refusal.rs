//! Helpful errors for clients that use the wrong port, or omit TLS. The node's three adjacent ports are easy
//! to mix up.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use axum::response::IntoResponse;
use futures_util::future::{Either, Ready, ready};
use http::{Request, Response, StatusCode, header::CONTENT_TYPE};
use serde_json::json;
use tonic::{Code, Status, body::Body};
use tower::Service;

use super::Services;
use crate::{
    accept::RemotePeer,
    grpc::{code_name, is_grpc},
};

/// Builds the error for an API request to a port other than the client port. `purpose` says what this port is
/// for.
pub fn misdirected<B>(purpose: &str, request: &Request<B>) -> axum::response::Response {
    let problem = format!("{purpose}; clients are served at the port of listen.client, 7600 by default");
    error_response(request, StatusCode::NOT_FOUND, Code::Unimplemented, problem)
}

/// Builds an error response in the request's protocol: a gRPC status or JSON.
fn error_response<B>(
    request: &Request<B>,
    http_status: StatusCode,
    code: Code,
    problem: String,
) -> axum::response::Response {
    if is_grpc(request) {
        return Status::new(code, problem).into_http::<Body>().map(axum::body::Body::new);
    }
    // Use the error format of the Connect RPC protocol, which Tollgate's clients can parse.
    let error = json!({ "code": code_name(code).to_lowercase(), "message": problem });
    (http_status, [(CONTENT_TYPE, "application/json")], error.to_string()).into_response()
}

/// Responds with an error to plain-text requests on a TLS-only port. Closing the connection would not explain
/// the problem, and gRPC libraries would retry until the call's deadline.
#[derive(Clone)]
pub struct RequireTls<S>(pub S);

impl<S: Services> Service<Request<Body>> for RequireTls<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<Ready<Result<Response<Body>, Infallible>>, S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let must_refuse = RemotePeer::of(request.extensions()).is_some_and(RemotePeer::lacks_tls);
        if !must_refuse {
            return Either::Right(self.0.call(request));
        }
        let problem = if request.uri().path().starts_with("/tollgate.peer.") {
            "it requires TLS, and the calling node has none: set [tls.peer] on every node"
        } else {
            "this port speaks TLS: let its address begin with https:// (TOLLGATE_NODES)"
        };
        let response =
            error_response(&request, StatusCode::BAD_REQUEST, Code::InvalidArgument, problem.to_owned());
        Either::Left(ready(Ok(response.map(Body::new))))
    }
}
