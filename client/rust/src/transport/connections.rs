//! The connections to one node.

use std::{sync::Arc, time::Duration};

use http::uri::Scheme;
use tokio::runtime::Handle;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::{
    error::Error,
    runtimes::Runtimes,
    transport::{link::Link, network::Network, purpose::Purpose, route::Route, timeouts::CONNECT_TIMEOUT},
};

/// How often a connection is probed, and how long the answer may take: a machine that vanished, or a firewall that has forgotten the
/// connection while it was idle, is noticed within their sum.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(4));

/// A connection that lasts for longer has answered a probe, so there is somebody who speaks HTTP/2.
pub(crate) const SIGN_OF_LIFE: Duration = Duration::from_millis(9_500);

/// Calls that a node takes at once from one connection.
const CALLS_MAX: usize = 16_384;

/// What a node may send that was not read yet: answers to calls of this client, so there is nothing to fear. Half of it pays for
/// frames of less than 256 bytes, by what they lack, and h2 takes more of these for a flood and closes the connection
/// (RUSTSEC-2026-0258). An answer that crosses a cancellation is never paid back (h2 0.4.20), so this lasts for millions.
const WINDOW: u32 = 1 << 30;

/// The connections to one node. Each is made when it is first needed.
pub(crate) struct Connections {
    waiting: Channel,
    asking: Channel,
    returning: Channel,
    /// None for a channel that somebody else has made.
    route: Option<Arc<Route>>,
}

impl Connections {
    /// Over TLS if the address begins with `https`.
    pub(crate) fn to(uri: Uri, network: &Arc<Network>) -> Result<Connections, Error> {
        let (every, patience) = KEEP_ALIVE;
        let is_encrypted = uri.scheme() == Some(&Scheme::HTTPS);
        let endpoint = Endpoint::from(uri)
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .initial_connection_window_size(WINDOW)
            // Answers that cross a cancellation are expected. By default h2 remembers 50 calls that were given up, and closes
            // the connection after a thousand answers to those that it has forgotten.
            .http2_max_concurrent_reset_streams(CALLS_MAX)
            .http2_max_local_error_reset_streams(None)
            .http2_keep_alive_interval(every)
            .keep_alive_timeout(patience)
            .keep_alive_while_idle(true);
        let endpoint = if is_encrypted { network.security.encrypt(endpoint)? } else { endpoint };
        // A connection lives in the runtime in which it is made.
        let connect = |runtime: &Handle| {
            let _in_runtime = runtime.enter();
            endpoint.connect_lazy()
        };
        let Runtimes { asking, returning } = &network.runtimes;
        let (waiting, asking, returning) = (connect(asking), connect(asking), connect(returning));
        Ok(Connections {
            waiting,
            asking,
            returning,
            route: Some(Arc::new(Route::new(endpoint, network.clone()))),
        })
    }

    /// A single one, which somebody else has made.
    pub(crate) fn given(channel: Channel) -> Connections {
        Connections { waiting: channel.clone(), asking: channel.clone(), returning: channel, route: None }
    }

    pub(crate) fn channel(&self, purpose: Purpose) -> Link {
        let channel = match purpose {
            Purpose::Wait => &self.waiting,
            Purpose::Ask => &self.asking,
            Purpose::Return => &self.returning,
        };
        match &self.route {
            Some(route) => Link::over(route, channel, purpose),
            None => Link::Http2(channel.clone()),
        }
    }
}
