//! Serves the three ports of a node.

mod bind;
mod refusal;

use std::{convert::Infallible, future::ready, io, sync::Arc, time::Duration};

use futures_util::StreamExt;
use http::{Request, Response};
use prometheus_client::metrics::counter::Counter;
use tokio::{
    net::TcpListener,
    sync::mpsc,
    task::{JoinSet, yield_now},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{body::Body, transport};
use tower::Service;

use self::refusal::RequireTls;
pub use self::{
    bind::{BindError, Ports},
    refusal::misdirected,
};
use crate::{
    accept::{self, Accepted, Bounds, Connection},
    threads::{Seat, Threads},
    tls::LiveTls,
};

/// A connection that is silent for this long is sent a keep-alive ping, and has as long again to acknowledge it: otherwise
/// the connections of clients that vanished would be kept for ever.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// Calls that one connection may have open; the client queues the others. Most of them may wait in the queue for permits
/// ([`crate::grpc`] bounds those), and there is still room for a thousand others.
const STREAMS_PER_CONNECTION_MAX: u32 = 16_384;

/// The flow-control window of a connection: the bytes that a client may send and this node has not read yet. h2 charges each
/// frame of less than 256 bytes for what it lacks, against half of this window; beyond that it takes small frames for a flood
/// and closes the connection (RUSTSEC-2026-0258). So the window has room for one request of each call that may be open: they
/// come all at once when this node stood still for a moment.
const WINDOW: u32 = 2 * 256 * STREAMS_PER_CONNECTION_MAX;

/// Bytes of all headers of a call.
const HEADER_BYTES_MAX: u32 = 16 << 10;

/// The kind of clients for which a port is, and how they are served.
#[derive(Clone, Copy, Debug)]
pub struct Audience {
    /// The name in metrics and logs.
    pub name: &'static str,
    /// How many connections the port accepts.
    bounds: Bounds,
}

/// Clients that request permits, by gRPC or by HTTP and JSON.
pub const CLIENTS: Audience =
    Audience { name: "clients", bounds: Bounds { connections: 16_384, per_address: 12_288 } };

/// The other nodes.
pub const PEERS: Audience = Audience { name: "peers", bounds: Bounds { connections: 256, per_address: 128 } };

/// Monitoring: people and machines that read metrics and health.
pub const WATCHERS: Audience =
    Audience { name: "watchers", bounds: Bounds { connections: 256, per_address: 128 } };

/// The services that handle the requests of a port.
pub trait Services:
    Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send> + Clone + Send + 'static
{
}

impl<S> Services for S where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>
        + Clone
        + Send
        + 'static
{
}

/// Accepts connections, and serves each on the least busy of `threads`: until `stop`, then until the open calls have ended.
/// `refused` counts the connections that were closed because there were too many.
pub async fn serve(
    audience: Audience,
    listener: std::net::TcpListener,
    tls: Option<Arc<LiveTls>>,
    services: impl Services,
    threads: Threads,
    refused: Counter,
    stop: CancellationToken,
) -> io::Result<()> {
    let mut servers = JoinSet::new();
    // The bounds of the port also bound these channels.
    let mut queues = Vec::new();
    for runtime in threads.runtimes() {
        let (queue, queued) = mpsc::unbounded_channel();
        servers.spawn_on(serve_connections(queued, tls.clone(), services.clone(), stop.clone()), runtime);
        queues.push(queue);
    }
    let incoming =
        accept::incoming(TcpListener::from_std(listener)?, audience.bounds.within_files(), refused);
    let hand_over = |accepted| {
        let seat = threads.least_busy();
        // A server that has ended closes the connection.
        let _ = queues[seat.index()].send((accepted, seat));
        ready(())
    };
    stop.run_until_cancelled(incoming.for_each(hand_over)).await;
    servers.join_all().await.into_iter().try_for_each(|ended| ended.map_err(io::Error::other))
}

async fn serve_connections(
    queued: mpsc::UnboundedReceiver<(Accepted, Seat)>,
    tls: Option<Arc<LiveTls>>,
    services: impl Services,
    stop: CancellationToken,
) -> Result<(), transport::Error> {
    let incoming = UnboundedReceiverStream::new(queued).then(move |(accepted, seat)| {
        let tls = tls.clone();
        async move {
            // One new connection in each round of this thread's tasks: when thousands come at once, their handshakes take turns
            // with the calls on the older ones.
            yield_now().await;
            Connection::open(accepted, seat, tls)
        }
    });
    // With HTTP/1 comes its own deadline of 30 s for the head of a request.
    transport::Server::builder()
        // The peer port needs this only to tell clients that they have the wrong port.
        .accept_http1(true)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .initial_connection_window_size(WINDOW)
        // A client may cancel all calls that it sent while this node stood still. By default the 21st such call closes the
        // connection (CVE-2023-44487): requests that wait on it would lose their places in the queue.
        .http2_max_pending_accept_reset_streams(Some(STREAMS_PER_CONNECTION_MAX as usize))
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .serve_with_incoming_shutdown(RequireTls(services), incoming, stop.cancelled_owned())
        .await
}

#[cfg(test)]
mod tests;
