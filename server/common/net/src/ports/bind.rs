//! Binds a port.

use std::{
    io::{self, ErrorKind},
    net::{SocketAddr, TcpListener},
};

use tokio::net::TcpSocket;

use super::listening_process;

/// The listen backlog, capped by `net.core.somaxconn`. It is large because a whole fleet connects at once
/// after a failover, and a client that finds the backlog full retries only a second later.
const BACKLOG: u32 = 16_384;

/// Returns advice for the operator on how to fix a bind error.
pub fn advice(error: &io::Error, port: u16) -> String {
    match error.kind() {
        ErrorKind::AddrInUse => match listening_process(port) {
            Some(process) => format!("stop process {process}, which has this port, or choose another port"),
            None => {
                format!("stop the process that has this port (see `lsof -i :{port}`), or choose another port")
            }
        },
        ErrorKind::AddrNotAvailable => "choose an address that this machine has".to_owned(),
        ErrorKind::PermissionDenied => "choose a port above 1023".to_owned(),
        _ => "choose another address".to_owned(),
    }
}

/// Binds one port.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}
