//! A port that is being served, and that can be closed.

use std::{net::TcpListener, sync::Arc, time::Duration};

use prometheus_client::metrics::counter::Counter;
use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::warn;

use super::{Audience, Services};
use crate::{threads::Threads, tls::LiveTls};

/// A handle to a port that is being served.
pub struct Port {
    stop: CancellationToken,
    task: AbortOnDropHandle<()>,
}

impl Port {
    /// Starts serving a port. `refused` counts the connections that were closed for exceeding a connection
    /// limit.
    pub fn serve(
        audience: Audience,
        listener: TcpListener,
        tls: Option<Arc<LiveTls>>,
        services: impl Services,
        threads: &Threads,
        refused: Counter,
    ) -> Port {
        let stop = CancellationToken::new();
        let served = super::serve(audience, listener, tls, services, threads.clone(), refused, stop.clone());
        // One thread accepts the connections, and spreads them over all threads.
        let task = AbortOnDropHandle::new(threads.first().spawn(async move {
            if let Err(error) = served.await {
                warn!(%error, "stopped serving the port for {}", audience.name);
            }
        }));
        Port { stop, task }
    }

    /// Stops accepting calls, and waits for the calls in flight. Returns whether they all finished in time.
    pub async fn close(self, within: Duration) -> bool {
        self.stop.cancel();
        timeout(within, self.task).await.is_ok()
    }
}
