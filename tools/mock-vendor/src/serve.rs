//! The mock vendor's HTTP server.

use std::{
    convert::Infallible,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    Json, Router,
    body::{Body, Bytes},
    extract::State,
    response::{IntoResponse, Response},
};
use http::{HeaderName, HeaderValue, Method, StatusCode, request::Parts};
use http_body::Frame;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use serde_json::{Value, json};
use tokio::{
    net::{TcpListener, TcpSocket},
    task::{JoinHandle, JoinSet},
    time::{sleep, sleep_until},
};

use crate::{
    call::CallRequest,
    vendor::{Admission, Outage, Vendor},
};

/// The listen backlog.
const BACKLOG: u32 = 1_024;

/// The pause between attempts to bind a port that was just closed.
const PORT_PAUSE: Duration = Duration::from_millis(5);

/// Serves until it is aborted. During `Outage::Refusing`, it stops listening and closes all connections.
pub async fn serve(mut listener: TcpListener, address: SocketAddr, vendor: Arc<Vendor>) {
    loop {
        tokio::select! {
            () = vendor.wait_until_refusing() => {}
            () = accept(&listener, &vendor) => {}
        }
        drop(listener);
        // macOS ignores connections to a reserved port, and refuses them only at a free port.
        if cfg!(target_os = "macos") {
            vendor.wait_until_accepting().await;
        }
        let reserved = reserve_port(address).await;
        vendor.wait_until_accepting().await;
        listener = reserved.listen(BACKLOG).expect("the port is this vendor's");
    }
}

/// Accepts and serves connections. Dropping the future closes them.
async fn accept(listener: &TcpListener, vendor: &Arc<Vendor>) {
    let mut connections = JoinSet::new();
    let service = TowerToHyperService::new(router(vendor.clone()));
    loop {
        tokio::select! {
            // A failed accept concerns only its caller.
            Ok((stream, _)) = listener.accept() => {
                let stream = TokioIo::new(stream);
                let service = service.clone();
                connections.spawn(async move {
                    // Callers may disconnect at any time.
                    let _ = Builder::new(TokioExecutor::new()).serve_connection(stream, service).await;
                });
            }
            // Remove the tasks of closed connections.
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Binds the port without listening, so that it stays reserved while connections are refused.
async fn reserve_port(address: SocketAddr) -> TcpSocket {
    loop {
        let socket = TcpSocket::new_v4().and_then(|socket| {
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            Ok(socket)
        });
        match socket {
            Ok(socket) => return socket,
            Err(_) => sleep(PORT_PAUSE).await,
        }
    }
}

/// A router that handles every path.
pub fn router(vendor: Arc<Vendor>) -> Router {
    Router::new().fallback(answer).with_state(vendor)
}

async fn answer(State(vendor): State<Arc<Vendor>>, parts: Parts) -> Response {
    let request = match CallRequest::read(&parts) {
        Ok(request) => request,
        Err((status, message)) => return (status, message).into_response(),
    };
    match vendor.admit(&request) {
        Admission::Accepted { ledger_index, until } => {
            let streams = request.streams;
            // A separate task keeps the call running if the caller disconnects.
            let call_task = tokio::spawn(async move {
                sleep_until(until).await;
                vendor.finish(ledger_index, &request)
            });
            if streams {
                return Response::new(Body::new(Streamed {
                    first_chunk: Some(Bytes::from_static(b"{")),
                    call_task,
                }));
            }
            let Ok(headers) = call_task.await else {
                // The task has panicked, or the runtime is shutting down.
                return StatusCode::INTERNAL_SERVER_ERROR.into_response();
            };
            success_response(&parts.method, headers)
        }
        Admission::Refused { refusal, mut headers } => {
            headers.extend(refusal.headers);
            respond(refusal.status, &refusal.body, headers)
        }
        Admission::Down { until, outage } => {
            sleep_until(until).await;
            let status = match outage {
                Outage::Failing => StatusCode::SERVICE_UNAVAILABLE,
                // In a refusing outage, the connection closes before this status is sent.
                Outage::Hanging | Outage::Refusing => StatusCode::GATEWAY_TIMEOUT,
            };
            respond(status, &json!({ "message": "out of order" }), vec![])
        }
    }
}

/// A body that begins at once, and ends with its call.
struct Streamed {
    first_chunk: Option<Bytes>,
    call_task: JoinHandle<Vec<(&'static str, String)>>,
}

impl http_body::Body for Streamed {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.first_chunk.take() {
            Some(first_chunk) => Poll::Ready(Some(Ok(Frame::data(first_chunk)))),
            None => Pin::new(&mut self.call_task).poll(context).map(|_| None),
        }
    }
}

fn success_response(method: &Method, headers: Vec<(&'static str, String)>) -> Response {
    let mut response = respond(StatusCode::OK, &json!({ "results": [] }), headers);
    if *method == Method::DELETE {
        *response.status_mut() = StatusCode::NO_CONTENT;
        *response.body_mut() = Body::empty();
    }
    response
}

fn respond(status: StatusCode, body: &Value, headers: Vec<(&'static str, String)>) -> Response {
    let mut response = (status, Json(body)).into_response();
    for (name, value) in headers {
        let value = HeaderValue::from_str(&value).expect("digits and words of this crate");
        response.headers_mut().insert(HeaderName::from_static(name), value);
    }
    response
}
