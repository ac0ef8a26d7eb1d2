//! The entry point of every gRPC request: authenticates the caller, reserves memory, and dispatches the
//! request.
//!
//! Most methods go to tonic's generated services. An uncompressed `AcquirePermit` takes a fast path directly
//! to its handler, because clients send tens of thousands a second, and tonic's router and stream codec cost
//! more than the decision itself. The fast path raises the throughput of unary calls by about a sixth
//! (`just bench --only "to the leader"`).

use std::{
    convert::Infallible,
    future::Future,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, Version, header::CONTENT_TYPE};
use http_body_util::Full;
use tollgate_net::{accept::RemotePeer, traces::TraceContext};
use tonic::{Status, body::Body, metadata::MetadataMap, service::Routes};
use tower::Service;
use tracing::{Instrument, info_span};

use super::{
    PREFIX_BYTES, list_bound,
    permit::{Permits, is_counted, shared_result_bytes},
    rpc::{finish_rpc, timeout},
    unary_codec::{ResponseBody, decode_request, read_body},
};
use crate::{
    access::{Access, Principal, actor_of},
    actor,
    bearer::{self, Rights},
    memory_budget::{CALL_BYTES, IncompleteMessage, MemoryBudget, Purpose, Reservation},
    status::ApiError,
};

/// The method that takes the fast path.
pub(super) const ACQUIRE_PERMIT_PATH: &str = "/tollgate.v1.PermitService/AcquirePermit";

/// Path prefix of `PermitService`, whose calls the audit log never records.
const PERMIT_SERVICE_PREFIX: &str = "/tollgate.v1.PermitService/";

/// Path prefix of the health service, which needs no token.
const HEALTH_SERVICE_PREFIX: &str = "/grpc.health.v1.Health/";

/// Path prefix of the methods of Tollgate's own API.
const API_PREFIX: &str = "/tollgate.v1.";

/// The methods that must work without a quorum. Those that return the cluster's state check in that state
/// whether it requires tokens.
const WITHOUT_LEADER: [&str; 3] = [
    "/tollgate.v1.ClusterService/GetCluster",
    "/tollgate.v1.ClusterService/GetLeader",
    "/tollgate.v1.BackupService/ExportBackup",
];

/// The memory that a call needs in addition to [`CALL_BYTES`] if it comes through the HTTP routes.
const HTTP_ROUTE_BYTES: usize = 6 << 10;

/// All gRPC services of the client port.
#[derive(Clone)]
pub struct Services {
    access: Arc<Access>,
    permits: Arc<Permits>,
    generated: Routes,
}

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

impl Service<Request<Body>> for Services {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request<Body>>::poll_ready(&mut self.generated, context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // Add the trace id to this request's log lines. Skip that for `AcquirePermit` on the fast path: it
        // logs nothing, and creating a log span is expensive.
        let context = if takes_fast_path(&request) { None } else { TraceContext::of(request.headers()) };
        match context {
            Some(TraceContext { trace, .. }) => {
                let span = info_span!("request", trace_id = format_args!("{trace:032x}"));
                Box::pin(self.authenticate_and_serve(request).instrument(span))
            }
            None => self.authenticate_and_serve(request),
        }
    }
}

impl Services {
    /// Creates the services. `generated` must route every method, including `AcquirePermit`.
    pub(super) fn new(access: Arc<Access>, permits: Arc<Permits>, generated: Routes) -> Services {
        Services { access, permits, generated }
    }

    /// Authenticates a request, then serves it with the caller's permissions.
    fn authenticate_and_serve(&mut self, request: Request<Body>) -> ResponseFuture {
        if request.uri().path().starts_with(HEALTH_SERVICE_PREFIX) {
            return Box::pin(self.generated.call(request));
        }
        // Read this first: the node may become informed just after it has taken the caller for anonymous.
        let must_ask_leader = !self.access.is_informed() && needs_leader(request.uri().path());
        match self.access.identify_locally(request.headers(), RemotePeer::of(request.extensions())) {
            Some(Principal::Anonymous) if must_ask_leader => return self.serve_once_informed(request),
            Some(caller) => return self.serve_authenticated(caller, request),
            None => {}
        }
        // The credential is missing or unknown. The token may be new, so let `identify` catch up with the
        // leader before it rejects.
        let mut services = self.clone();
        Box::pin(async move {
            let remote_peer = RemotePeer::of(request.extensions()).cloned();
            match services.access.identify(request.headers(), remote_peer.as_ref()).await {
                Ok(Principal::Anonymous) if must_ask_leader => services.serve_once_informed(request).await,
                Ok(caller) => services.serve_authenticated(caller, request).await,
                Err(failure) => Ok(failure.into_status().into_http()),
            }
        })
    }

    /// Waits until this node knows whether the cluster requires tokens, and then authenticates the request
    /// again.
    fn serve_once_informed(&self, request: Request<Body>) -> ResponseFuture {
        let max_wait = timeout(&MetadataMap::from_headers(request.headers().clone()));
        let mut services = self.clone();
        Box::pin(async move {
            match services.access.find_out_if_required(max_wait).await {
                Ok(_) => services.authenticate_and_serve(request).await,
                Err(error) => Ok(ApiError::from(error).into_status().into_http()),
            }
        })
    }

    /// Serves an authenticated request. Calls to the leader then carry the token of `caller`, and the audit
    /// log names `caller`.
    fn serve_authenticated(&mut self, caller: Principal, request: Request<Body>) -> ResponseFuture {
        let may_be_audited = !request.uri().path().starts_with(PERMIT_SERVICE_PREFIX);
        let remote_peer = RemotePeer::of(request.extensions());
        // The actor is the caller's identity and IP address, as the audit log records them.
        let actor = if may_be_audited { Some(actor_of(&caller, remote_peer)) } else { None };

        // The first call of `admits` counts the connection against the caller's token.
        let has_too_many_connections = match (&caller, remote_peer) {
            (Principal::Bearer(bearer), Some(client)) => !client.admits(bearer.id),
            _ => false,
        };
        let response: ResponseFuture = match caller {
            Principal::Anonymous => self.dispatch(Rights::Anonymous, request),
            Principal::Administrator => self.dispatch(Rights::All, request),
            Principal::Bearer(_) if has_too_many_connections => {
                Box::pin(async { Ok(ApiError::too_many_connections().into_status().into_http()) })
            }
            Principal::Bearer(bearer) => self.dispatch(Rights::Token(bearer), request),
        };
        match actor {
            Some(actor) => Box::pin(actor::serve(actor, response)),
            None => response,
        }
    }

    /// Passes the request to the fast path or to the generated services.
    fn dispatch(&mut self, rights: Rights, request: Request<Body>) -> ResponseFuture {
        let memory = &self.permits.node().memory;
        if !takes_fast_path(&request) {
            let reservation = memory.reservation(Purpose::of_path(request.uri().path()), rights.token());
            let response = serve_generated(self.generated.clone(), memory.clone(), reservation, request);
            return Box::pin(bearer::serve(rights, response));
        }
        let reservation = memory.reservation(Purpose::Permits, rights.token());
        let permits = self.permits.clone();
        let (head, body) = request.into_parts();
        let call_bytes = call_bytes(head.version);
        let metadata = MetadataMap::from_headers(head.headers);
        let extensions = head.extensions;
        // The fast path does all its work before it responds, so the token need not stay set while the body
        // is sent.
        Box::pin(bearer::serve_unary(rights, async move {
            Ok(acquire_on_fast_path(
                &permits,
                &metadata,
                RemotePeer::of(&extensions),
                body,
                reservation,
                call_bytes,
            )
            .await
            .unwrap_or_else(Status::into_http))
        }))
    }
}

/// The memory that a call needs with a short message. Clients speak gRPC over HTTP/2, so any other version
/// marks a call from this node's HTTP routes.
fn call_bytes(version: Version) -> usize {
    if version == Version::HTTP_2 { CALL_BYTES } else { CALL_BYTES + HTTP_ROUTE_BYTES }
}

/// Serves a request with tonic's generated services, within the memory budget.
async fn serve_generated(
    mut generated: Routes,
    memory: Arc<MemoryBudget>,
    mut reservation: Reservation,
    request: Request<Body>,
) -> Result<Response<Body>, Infallible> {
    let client = RemotePeer::of(request.extensions()).cloned();
    let request = if reservation.purpose() == Purpose::Stream {
        list_bound::checked(request, IncompleteMessage::new(reservation.another(), client.clone()))
    } else {
        match read_unary(&memory, &mut reservation, request).await {
            Ok(request) => request,
            Err(status) => return Ok(status.into_http()),
        }
    };
    let response = generated.call(request).await?;
    reservation.resize(0);
    Ok(response.map(|body| reservation.count_response(body, client)))
}

/// Reads and checks the whole message of a unary call, and returns the request with that message as its body.
async fn read_unary(
    memory: &MemoryBudget,
    reservation: &mut Reservation,
    request: Request<Body>,
) -> Result<Request<Body>, Status> {
    let (head, body) = request.into_parts();
    let read = read_within_budget(memory, reservation, body, call_bytes(head.version)).await?;
    let mut bytes = read.ok_or_else(|| ApiError::no_memory_for_call().into_status())?;
    list_bound::check(head.uri.path(), bytes.get(PREFIX_BYTES..).unwrap_or_default())?;
    if reservation.purpose() != Purpose::Other {
        // Permit requests count as a message only until they are decoded. Their handler then reserves for
        // those that do not wait.
        let empty = reservation.another();
        bytes = mem::replace(reservation, empty).attach_to(bytes);
    }
    Ok(Request::from_parts(head, Body::new(Full::new(bytes))))
}

/// Returns `None` if the budget has no room for the body, or for a client that sends it slowly.
async fn read_within_budget(
    memory: &MemoryBudget,
    reservation: &mut Reservation,
    body: Body,
    call_bytes: usize,
) -> Result<Option<Bytes>, Status> {
    let purpose = reservation.purpose();
    memory.unless_stalled(purpose, read_body(body, reservation, call_bytes)).await.unwrap_or(Ok(None))
}

fn needs_leader(path: &str) -> bool {
    path.starts_with(API_PREFIX) && !WITHOUT_LEADER.contains(&path)
}

/// Whether a request is an uncompressed `AcquirePermit`, which bypasses tonic's generated service for speed.
fn takes_fast_path(request: &Request<Body>) -> bool {
    request.uri().path() == ACQUIRE_PERMIT_PATH && !request.headers().contains_key("grpc-encoding")
}

async fn acquire_on_fast_path(
    permits: &Permits,
    metadata: &MetadataMap,
    remote_peer: Option<&RemotePeer>,
    body: Body,
    mut reservation: Reservation,
    call_bytes: usize,
) -> Result<Response<Body>, Status> {
    let node = permits.node();
    let message = match read_within_budget(&node.memory, &mut reservation, body, call_bytes).await? {
        Some(bytes) => decode_request(bytes)?,
        None => finish_rpc(node, "AcquirePermit", Err(ApiError::no_memory_for_call()))?.into_inner(),
    };
    if is_counted(&message) {
        reservation.grow_by(shared_result_bytes(&message));
    } else {
        reservation.resize(0);
    }
    let (metadata, message, _) = permits.acquire(metadata, remote_peer, message).await?.into_parts();
    let mut response = Response::new(Body::new(ResponseBody::new(&message, reservation, remote_peer)));
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok(response)
}
