//! Refuses who comes to the wrong port, or without TLS: people mix ports up, as all three are open side by side.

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
use crate::{accept::OtherSide, http::is_grpc, status::code_name};

/// The answer of a port that is not for clients. `purpose` tells for whom it is.
pub fn misdirected<B>(purpose: &str, request: &Request<B>) -> axum::response::Response {
    let problem = format!("{purpose}; clients are served at the port of listen.client, 7600 by default");
    refused(request, StatusCode::NOT_FOUND, Code::Unimplemented, problem)
}

/// In the form that the client reads.
fn refused<B>(
    request: &Request<B>,
    http: StatusCode,
    code: Code,
    problem: String,
) -> axum::response::Response {
    match is_grpc(request) {
        true => Status::new(code, problem).into_http::<Body>().map(axum::body::Body::new),
        // The form of Connect's errors, which the clients read.
        false => {
            let error = json!({ "code": code_name(code).to_lowercase(), "message": problem });
            (http, [(CONTENT_TYPE, "application/json")], error.to_string()).into_response()
        }
    }
}

/// Serves no request that came in plain text to a port for TLS alone. A connection that is just cut would tell nobody why, and
/// libraries of gRPC would try again until the deadline of the call.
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
        if !OtherSide::of(request.extensions()).is_some_and(OtherSide::lacks_tls) {
            return Either::Right(self.0.call(request));
        }
        let problem = match request.uri().path().starts_with("/tollgate.peer.") {
            true => "it requires TLS, and the calling node has none: set [tls.peer] on every node",
            false => "this port speaks TLS: let its address begin with https:// (TOLLGATE_NODES)",
        };
        let response = refused(&request, StatusCode::BAD_REQUEST, Code::InvalidArgument, problem.to_owned());
        Either::Left(ready(Ok(response.map(Body::new))))
    }
}
