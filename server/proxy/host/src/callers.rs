//! The ports on which the proxy accepts calls: its main port, and the upstreams' own ports, which a reload
//! can open and close.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use prometheus_client::metrics::counter::Counter;
use tokio_util::task::TaskTracker;
use tollgate_net::{
    ports::{self, CALLERS, Port},
    threads::Threads,
    tls::LiveTls,
};
use tollgate_proxy::ListenPort;
use tracing::warn;

use super::services::{self, Calls};

pub struct CallerPorts {
    /// The state that the request handlers of all ports share.
    pub calls: Arc<Calls>,
    pub tls: Option<Arc<LiveTls>>,
    pub threads: Threads,
    /// Counts the connections that were closed because of a connection limit.
    pub refused: Counter,
    /// How long the calls of a closed port may take to finish.
    pub close_within: Duration,
    pub open: BTreeMap<ListenPort, Port>,
    /// The tasks that wait for the calls in flight on closed ports.
    pub closing: TaskTracker,
}

impl CallerPorts {
    /// Binds each address that is not open yet. Serving is a separate step, so that a failed reload can
    /// simply drop the listeners.
    pub fn bind(&self, addresses: &[SocketAddr]) -> Result<Vec<(ListenPort, TcpListener)>, String> {
        let mut listeners = Vec::new();
        for &address in addresses {
            let listen_port = ListenPort::Dedicated(address);
            if !self.open.contains_key(&listen_port) {
                let (listener, _) = bind("an upstream's `listen`", address)?;
                listeners.push((listen_port, listener));
            }
        }
        Ok(listeners)
    }

    pub fn serve(&mut self, listen_port: ListenPort, listener: TcpListener) {
        let calls = services::calls(self.calls.clone(), listen_port);
        let refused = self.refused.clone();
        let port = Port::serve(CALLERS, listener, self.tls.clone(), calls, &self.threads, refused);
        self.open.insert(listen_port, port);
    }

    /// Closes the ports that are not `wanted`. Their calls finish in the background.
    pub fn retain(&mut self, wanted: impl Fn(&ListenPort) -> bool) {
        let (kept, others) =
            std::mem::take(&mut self.open).into_iter().partition(|(listen_port, _)| wanted(listen_port));
        self.open = kept;
        for (_, port) in others {
            let closing = port.close(self.close_within);
            self.closing.spawn(async {
                let have_calls_finished = closing.await;
                if !have_calls_finished {
                    warn!("aborting the calls that are still in flight after --vendor-timeout");
                }
            });
        }
    }

    /// Closes all ports, and waits for their calls.
    pub async fn close(&mut self) {
        self.retain(|_| false);
        self.closing.close();
        self.closing.wait().await;
    }
}

/// Binds the address that `setting` names, and returns the listener with its actual address.
pub fn bind(setting: &str, address: SocketAddr) -> Result<(TcpListener, SocketAddr), String> {
    let bound =
        ports::listen(address).and_then(|listener| listener.local_addr().map(|address| (listener, address)));
    bound.map_err(|error| {
        format!("cannot listen on {address} ({setting}): {error}; {}", ports::advice(&error, address.port()))
    })
}
