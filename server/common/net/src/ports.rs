//! Serves the ports of a node or a proxy.

mod bind;
mod escape;
mod port;
mod protocol;
mod refusal;
mod turns;

use std::{convert::Infallible, io, sync::Arc};

use futures_util::StreamExt;
use http::{Request, Response};
use prometheus_client::metrics::counter::Counter;
use tokio::net::TcpListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::body::Body;
use tower::Service;
use tracing::debug;

use self::refusal::RequireTls;
pub use self::{
    bind::{advice, listen},
    port::Port,
    refusal::misdirected,
};
use crate::{
    accept::{self, Bounds, Connection},
    open_files::Purpose,
    threads::{Start, Threads},
    tls::LiveTls,
};

/// The settings of one kind of port, such as the client port or the peer port.
#[derive(Clone, Copy, Debug)]
pub struct Audience {
    /// The port's name in metrics and logs.
    pub name: &'static str,
    /// How many connections the port accepts.
    bounds: Bounds,
    /// Whether new connections are served at once, or throttled so that a burst cannot starve existing
    /// connections.
    start: Start,
    /// Whether the requests go on to a vendor. The port then keeps the case of header names, and
    /// percent-encodes characters such as `>` in request targets, which hyper would otherwise reject.
    is_proxied: bool,
}

/// The client port, which serves the API over gRPC and HTTP.
pub const CLIENTS: Audience = Audience {
    name: "clients",
    bounds: Bounds { connections: 16_384, per_address: 12_288, purpose: Purpose::Client },
    start: Start::Throttled,
    is_proxied: false,
};

/// The port on which a proxy accepts calls for vendors.
pub const CALLERS: Audience =
    Audience { bounds: Bounds { purpose: Purpose::Caller, ..CLIENTS.bounds }, is_proxied: true, ..CLIENTS };

/// The peer port, for the other nodes.
pub const PEERS: Audience = Audience {
    name: "peers",
    bounds: Bounds { connections: 256, per_address: 128, purpose: Purpose::Peer },
    start: Start::AtOnce,
    is_proxied: false,
};

/// The monitoring port, for metrics and health checks.
pub const WATCHERS: Audience = Audience {
    name: "watchers",
    bounds: Bounds { connections: 256, per_address: 128, purpose: Purpose::Monitoring },
    start: Start::AtOnce,
    is_proxied: false,
};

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

/// Accepts connections until `stop`, and serves each on the least busy of `threads`. Then waits until the
/// open calls have ended. `refused` counts the connections that were closed because there were too many.
pub async fn serve(
    audience: Audience,
    listener: std::net::TcpListener,
    tls: Option<Arc<LiveTls>>,
    services: impl Services,
    threads: Threads,
    refused: Counter,
    stop: CancellationToken,
) -> io::Result<()> {
    let connections = TaskTracker::new();
    let incoming =
        accept::incoming(TcpListener::from_std(listener)?, audience.bounds.capped_by_file_limit(), refused);
    let mut incoming = Box::pin(incoming);
    // The outer option is `None` after `stop`. The stream itself never ends.
    while let Some(Some(accepted)) = stop.run_until_cancelled(incoming.next()).await {
        let tls = tls.clone();
        let services = RequireTls(services.clone());
        let stop = stop.child_token();
        threads.spawn(
            audience.start,
            // Box the connection's future. It is large, and each future that wraps it would otherwise reserve
            // memory for another copy.
            connections.track_future(Box::pin(async move {
                match Connection::open(accepted, tls) {
                    Ok(connection) => protocol::serve(connection, audience, services, stop).await,
                    Err(error) => debug!(%error, "a connection cannot be opened"),
                }
            })),
        );
    }
    // Dropping the stream closes the listening socket.
    drop(incoming);
    connections.close();
    connections.wait().await;
    Ok(())
}

#[cfg(test)]
mod tests;
