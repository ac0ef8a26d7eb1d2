//! A reverse proxy for the tests in `http1.rs`. It accepts only HTTP/1.1 requests in the Connect RPC
//! protocol, and forwards them to a fake node as gRPC.

use std::{convert::Infallible, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, rustls::ServerConfig};
use tokio_util::{either::Either, task::AbortOnDropHandle};
use tonic::{Code, Status, body::Body, transport::Channel};
use tower::ServiceExt;

use crate::fake_node::{FakeNode, denied};

pub struct Http1Proxy {
    pub address: String,
    pub state: Arc<Mutex<ProxyState>>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
pub struct ProxyState {
    /// The headers of the last request.
    pub headers: HeaderMap,
    /// Forward requests, but respond with this status instead of the node's response.
    pub status_override: Option<StatusCode>,
    /// Deny a queued request once most of its timeout has passed, as real nodes do.
    pub denies_before_timeout: bool,
}

impl Http1Proxy {
    /// Starts a proxy without TLS in front of the node.
    pub async fn start_plaintext(node: &FakeNode) -> Http1Proxy {
        Http1Proxy::start(node, None).await
    }

    /// Starts a proxy with TLS, and returns it with its certificate (PEM).
    #[allow(deprecated, reason = "ring is the only provider that is built")]
    pub async fn start_with_tls(node: &FakeNode) -> (Http1Proxy, String) {
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let chain = vec![certified.cert.der().clone()];
        let key = certified.signing_key.serialize_der().try_into().unwrap();
        let mut tls = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        (Http1Proxy::start(node, Some(Arc::new(tls).into())).await, certified.cert.pem())
    }

    async fn start(node: &FakeNode, tls: Option<TlsAcceptor>) -> Http1Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = Channel::from_shared(format!("http://{}", node.address)).unwrap().connect_lazy();
        let state = Arc::<Mutex<ProxyState>>::default();
        let shared = state.clone();
        let task = tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, tls.clone(), node.clone(), shared.clone()));
            }
        });
        Http1Proxy { address, state, _task: AbortOnDropHandle::new(task) }
    }
}

/// Serves one connection. The result only lets `?` end it after an error.
async fn serve(
    mut socket: TcpStream,
    tls: Option<TlsAcceptor>,
    node: Channel,
    state: Arc<Mutex<ProxyState>>,
) -> Option<()> {
    let mut start = [0; 3];
    socket.peek(&mut start).await.ok()?;
    if &start == b"PRI" {
        // Reject HTTP/2, whose connection preface begins with `PRI`, as nginx does.
        socket.write_all(b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n").await.ok()?;
        return socket.read_to_end(&mut Vec::new()).await.ok().map(drop);
    }

    let socket = match tls {
        Some(tls) => Either::Left(tls.accept(socket).await.ok()?),
        None => Either::Right(socket),
    };
    let service = service_fn(|request| respond(request, node.clone(), state.clone()));
    http1::Builder::new().serve_connection(TokioIo::new(socket), service).await.ok()
}

async fn respond(
    request: Request<Incoming>,
    node: Channel,
    state: Arc<Mutex<ProxyState>>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    assert_eq!(request.headers()["content-type"], "application/proto");
    state.lock().headers = request.headers().clone();
    let mut deny_after = Duration::MAX;
    if state.lock().denies_before_timeout
        && let Some(millis) = request.headers().get("connect-timeout-ms")
    {
        deny_after = Duration::from_millis(millis.to_str().unwrap().parse().unwrap()) * 3 / 5;
    }

    let node_result = match timeout(deny_after, forward_as_grpc(request, node)).await {
        Ok(node_result) => node_result,
        Err(_) => {
            let denial = denied(Duration::from_secs(1)).unwrap();
            Ok((HeaderMap::new(), denial.encode_to_vec().into()))
        }
    };

    let response = match (state.lock().status_override, node_result) {
        (Some(status), _) => Response::builder().status(status).body("<html>".into()),
        (None, Err(status)) => Response::builder().status(400).body(connect_error_json(&status).into()),
        (None, Ok((headers, message))) => {
            let mut response = Response::builder().header("content-type", "application/proto");
            if let Some(leader) = headers.get("tollgate-leader") {
                response = response.header("tollgate-leader", leader);
            }
            response.body(Full::new(message))
        }
    };
    Ok(response.unwrap())
}

async fn forward_as_grpc(request: Request<Incoming>, node: Channel) -> Result<(HeaderMap, Bytes), Status> {
    let call = Request::post(request.uri()).header("content-type", "application/grpc");
    let message = request.collect().await.unwrap().to_bytes();

    // Add gRPC's 5-byte prefix: a zero for "not compressed", and the length. The response's prefix is removed
    // below.
    let framed = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
    let response = node.oneshot(call.body(Body::new(Full::from(framed))).unwrap()).await;
    let (head, body) = response.map_err(|error| Status::from_error(error.into()))?.into_parts();

    // The headers have a gRPC status only if the call has failed. A success has it in the trailers.
    match Status::from_header_map(&head.headers) {
        Some(status) => Err(status),
        None => Ok((head.headers, body.collect().await?.to_bytes().slice(5..))),
    }
}

fn connect_error_json(status: &Status) -> String {
    let code = match status.code() {
        Code::InvalidArgument => "invalid_argument",
        Code::NotFound => "not_found",
        Code::ResourceExhausted => "resource_exhausted",
        Code::Unauthenticated => "unauthenticated",
        _ => "unavailable",
    };

    let mut details = Vec::new();
    for detail in tonic_types::pb::Status::decode(status.details()).unwrap().details {
        let type_name = detail.type_url.rsplit('/').next();
        details.push(json!({ "type": type_name, "value": STANDARD_NO_PAD.encode(&detail.value) }));
    }
    json!({ "code": code, "message": status.message(), "details": details }).to_string()
}
