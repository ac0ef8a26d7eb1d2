//! Binds the ports before anything else starts, so that a port conflict does not leave the node half started.

use std::{
    io,
    net::{SocketAddr, TcpListener},
};

use tollgate_net::ports::{advice, listen};

use crate::config::Listen;

/// Why a port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({setting}): {source}; {advice} (in the file `{setting}`, or --{flag}, or {variable})", advice = advice(source, address.port()))]
pub struct BindError {
    setting: &'static str,
    flag: &'static str,
    variable: &'static str,
    address: SocketAddr,
    source: io::Error,
}

/// The listening sockets of a node's three ports.
pub struct Ports {
    /// The listener for clients.
    pub client: TcpListener,
    /// The listener for the other nodes.
    pub peer: TcpListener,
    /// The listener for metrics and health checks.
    pub http: TcpListener,
}

impl Ports {
    /// Binds all three ports. The error names the setting to change.
    pub fn bind(listen: Listen) -> Result<Ports, BindError> {
        Ok(Ports {
            client: Ports::bind_client(listen.client)?,
            peer: bind("listen.peer", "listen-peer", "TOLLGATE_LISTEN_PEER", listen.peer)?,
            http: bind("listen.http", "listen-http", "TOLLGATE_LISTEN_HTTP", listen.http)?,
        })
    }

    /// Binds only the client port.
    pub fn bind_client(address: SocketAddr) -> Result<TcpListener, BindError> {
        bind("listen.client", "listen-client", "TOLLGATE_LISTEN_CLIENT", address)
    }

    /// Returns the bound addresses, including the ports that the system chose for port 0.
    pub fn addresses(&self) -> io::Result<Listen> {
        Ok(Listen {
            client: self.client.local_addr()?,
            peer: self.peer.local_addr()?,
            http: self.http.local_addr()?,
        })
    }
}

fn bind(
    setting: &'static str,
    flag: &'static str,
    variable: &'static str,
    address: SocketAddr,
) -> Result<TcpListener, BindError> {
    listen(address).map_err(|source| BindError { setting, flag, variable, address, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_error_for_a_port_in_use_names_the_setting() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let free: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let listen = Listen { client: free, peer: taken.local_addr().unwrap(), http: free };
        let error = Ports::bind(listen).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("listen.peer") && error.contains("--listen-peer"), "{error}");
        assert!(error.contains("has this port"), "{error}");
    }
}
