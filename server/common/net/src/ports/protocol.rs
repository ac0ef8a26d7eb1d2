//! HTTP/1.1 and HTTP/2 on one connection.
//!
//! This drives hyper directly. tonic's server would add a timer and two boxed copies of the services to every
//! request.

use std::{pin::pin, time::Duration};

use futures_util::TryFutureExt;
use http::{HeaderValue, Response, header};
use hyper::{Request, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tracing::debug;

use super::{
    Audience, Services,
    escape::EscapeTargets,
    turns::{ReadInTurns, Turn},
};
use crate::{accept::Connection, open_files::Purpose};

/// After this much idle time, the node sends a keep-alive ping, and waits as long again for its
/// acknowledgement. Otherwise the connections of vanished clients would stay open forever.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// Maximum number of concurrent calls on one HTTP/2 connection; the client queues further calls. The node's
/// `grpc` module reserves about a thousand of these streams for calls that do not wait for a permit, such as
/// releases.
const STREAMS_PER_CONNECTION_MAX: u32 = 16_384;

/// The connection's HTTP/2 flow-control window.
///
/// Its size also sets the threshold of the h2 crate's flood protection (RUSTSEC-2026-0258). h2 charges a
/// small frame 256 bytes minus its length, and closes the connection when the charges exceed half the window.
/// This size allows one small request on every stream, because that many can arrive at once after this node
/// has stalled.
const CONNECTION_WINDOW_BYTES: u32 = 2 * 256 * STREAMS_PER_CONNECTION_MAX;

/// Maximum total size of a call's headers.
const HEADER_BYTES_MAX: u32 = 16 << 10;

/// Serves requests until the client closes the connection, or after `stop` until the open requests have
/// ended.
pub async fn serve(
    connection: Connection,
    audience: Audience,
    services: impl Services,
    stop: CancellationToken,
) {
    let remote_peer = connection.remote_peer();
    let mut connection = EscapeTargets::new(connection, audience.is_proxied);
    // Detect HTTP/1 here. hyper's own detection makes a short first read, after which it doubles the
    // connection's buffer.
    let Some(is_http1) = stop.run_until_cancelled(connection.is_http1()).await else { return };
    // `service_fn` cannot mutate what it captures, so the services need a lock. Only this task takes it.
    // The services are always ready, so `poll_ready` is not needed.
    let services = Mutex::new(services);
    // HTTP/1 reads one request at a time, and only a node's clients send calls by the thousand.
    let turn = Turn::new(!is_http1 && matches!(audience.bounds.purpose, Purpose::Client));
    let connection = ReadInTurns::new(connection, turn.clone());
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(remote_peer.clone());
        let response = turn.count_call(services.lock().call(request.map(Body::new)));
        response.map_ok(move |response| if is_http1 { close_if_files_are_scarce(response) } else { response })
    });
    let builder = connection_builder(audience);
    let builder = if is_http1 { builder.http1_only() } else { builder };
    let mut serving = pin!(builder.serve_connection(TokioIo::new(connection), service));
    let until_ended = pin!(async {
        tokio::select! {
            biased;
            ended = &mut serving => ended,
            () = remote_peer.disconnected() => Ok(()),
            () = stop.cancelled() => {
                serving.as_mut().graceful_shutdown();
                serving.await
            }
        }
    });
    if let Err(error) = turn.drive(until_ended).await {
        debug!(%error, "a connection has failed");
    }
}

/// Ends keep-alive while file descriptors are scarce. Busy clients would otherwise keep theirs, and new
/// connections would wait without an end.
fn close_if_files_are_scarce(mut response: Response<Body>) -> Response<Body> {
    if !Purpose::Spare.has_room() {
        response.headers_mut().entry(header::CONNECTION).or_insert(HeaderValue::from_static("close"));
    }
    response
}

fn connection_builder(audience: Audience) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    // Setting a timer enables hyper's 30 s timeout for reading an HTTP/1 request head.
    builder.http1().timer(TokioTimer::new()).preserve_header_case(audience.is_proxied);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // A client may cancel all calls that it sent while this node was stalled. By default, the 21st such
        // reset closes the connection (CVE-2023-44487), and the connection's waiting requests would lose
        // their positions in the queue.
        .max_pending_accept_reset_streams(STREAMS_PER_CONNECTION_MAX as usize)
        .max_local_error_reset_streams(None)
        .max_header_list_size(HEADER_BYTES_MAX);
    builder
}
