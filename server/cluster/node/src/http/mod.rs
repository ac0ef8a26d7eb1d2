//! The HTTP side of the client port: the Connect protocol ([`connect`]) for Tollgate's clients, plain JSON
//! routes ([`plain`]) for people and HTTP tools, and the [`dashboard`].
//!
//! The routes call the gRPC services ([`rpc`]), so they have the same validation, deadlines and metrics.
//! Requests from web pages of other sites are blocked ([`browser`]).

mod browser;
mod connect;
mod dashboard;
mod json_bound;
mod machine_names;
mod offload;
mod openapi;
mod plain;
mod require_token;
mod rpc;

#[cfg(test)]
mod tests;

use std::{
    convert::Infallible,
    future::ready,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::{
    Router, extract,
    middleware::from_fn_with_state,
    response::{self, IntoResponse},
};
use futures_util::TryFutureExt;
use http::{Extensions, Request, Response, header::CONTENT_ENCODING};
use tollgate_limiter::TokenId;
use tollgate_net::{accept::RemotePeer, grpc::is_grpc};
use tonic::{Status, body::Body};
use tower::{Service, ServiceBuilder, ServiceExt, service_fn, util::BoxCloneSyncService};
use tower_http::{
    compression::{
        CompressionLayer,
        predicate::{NotForContentType, Predicate, SizeAbove},
    },
    decompression::RequestDecompressionLayer,
};

pub(crate) use self::browser::cross_site_error;
use crate::{access::Principal, bearer::NO_TOKEN, grpc, memory_budget::Purpose, node::Node};

/// Minimum response size in bytes for compression. For smaller responses, compression costs more time than it
/// saves.
const COMPRESSED_FROM: u64 = 2_048;

/// Excludes Connect streams from compression, which would delay their messages.
const NOT_A_STREAM: NotForContentType = NotForContentType::const_new("application/connect+");

/// The client port's service. It dispatches each request to gRPC or to the HTTP routes.
#[derive(Clone)]
pub struct Services {
    node: Arc<Node>,
    grpc: grpc::Services,
    web: BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>,
}

/// State shared by all HTTP routes.
#[derive(Clone)]
struct SharedState {
    node: Arc<Node>,
    grpc: grpc::Services,
}

/// An extension of each HTTP request: the token against whose share of the memory budget it counts.
#[derive(Clone, Copy)]
struct Caller(Option<TokenId>);

impl Caller {
    /// A body may be read before its caller is authenticated, so all unknown callers share one token's room.
    fn of(node: &Node, request: &Request<Body>) -> Caller {
        Caller(match node.access.identify_locally(request.headers(), RemotePeer::of(request.extensions())) {
            Some(Principal::Anonymous | Principal::Administrator) => None,
            Some(Principal::Bearer(bearer)) => Some(bearer.id),
            None => Some(NO_TOKEN),
        })
    }

    fn token(extensions: &Extensions) -> Option<TokenId> {
        extensions.get::<Caller>()?.0
    }
}

/// An extension of a request whose body is being decompressed. The decompression layer removes the header
/// that says so.
#[derive(Clone, Copy)]
struct Compressed;

/// Creates the client port's service.
pub fn services(node: Node) -> Services {
    let grpc = grpc::services(node.clone());
    let node = Arc::new(node);
    let state = SharedState { node: Arc::clone(&node), grpc: grpc.clone() };
    let routes: Router = connect::routes()
        .merge(plain::routes())
        .merge(dashboard::routes())
        .fallback(not_found)
        .method_not_allowed_fallback(plain::no_such_method)
        .layer(from_fn_with_state(state.clone(), require_token::require_token))
        .layer(from_fn_with_state(state.clone(), browser::refuse_cross_site))
        .with_state(state);
    let compressing_routes = ServiceBuilder::new()
        .layer(CompressionLayer::new().compress_when(SizeAbove::new(COMPRESSED_FROM).and(NOT_A_STREAM)))
        // Let unknown encodings through, so that the routes can reject them with an explanation.
        .layer(RequestDecompressionLayer::new().pass_through_unaccepted(true))
        .service(routes);
    // Move the compression of large responses to a blocking thread.
    let web = service_fn(move |request: Request<Body>| {
        let answered = compressing_routes.clone().oneshot(request);
        async move { Ok(offload::compress(answered.await?.map(Body::new)).await) }
    });
    Services { node, grpc, web: BoxCloneSyncService::new(web) }
}

/// Responds with 404 to a request for an unknown path.
async fn not_found(request: extract::Request) -> response::Response {
    let problem = format!("there is nothing at {}: /openapi.json lists the routes", request.uri().path());
    refusal_response(&request, Status::not_found(problem))
}

/// Builds the error response for a request that is refused before routing, in the Connect or plain format
/// that its path uses.
fn refusal_response(request: &extract::Request, status: Status) -> response::Response {
    if connect::is_call(request.uri().path()) {
        connect::refusal_response(request.headers(), &status)
    } else {
        plain::Error::from(status).into_response()
    }
}

impl Services {
    /// Serves a request with the HTTP routes. Its response counts against the memory budget until it is sent.
    fn serve_web(
        &self,
        mut request: Request<Body>,
    ) -> impl Future<Output = Result<Response<Body>, Infallible>> + use<> {
        let caller = Caller::of(&self.node, &request);
        request.extensions_mut().insert(caller);
        if request.headers().contains_key(CONTENT_ENCODING) {
            request.extensions_mut().insert(Compressed);
        }
        let reservation = self.node.memory.reservation(Purpose::of_path(request.uri().path()), caller.0);
        let client = RemotePeer::of(request.extensions()).cloned();
        let response = self.web.clone().oneshot(request);
        response.map_ok(|response| response.map(|body| reservation.count_response(body, client)))
    }
}

impl Service<Request<Body>> for Services {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.grpc.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if !is_grpc(&request) {
            return Box::pin(self.serve_web(request));
        }
        match browser::cross_site_grpc_error(&self.node, &request) {
            Some(status) => Box::pin(ready(Ok(status.into_http()))),
            None => self.grpc.call(request),
        }
    }
}
