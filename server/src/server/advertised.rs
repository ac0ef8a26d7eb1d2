//! The addresses by which others reach this node.

use std::{
    fs,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{net::lookup_host, time::timeout};
use tollgate_limiter::LogVersion;
use tollgate_replica::{members::Member, storage::data_dir::Identity};

use crate::{
    address,
    config::{Config, Listen},
};

/// How long the start waits for the names of the peers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// This node as a member.
pub(super) async fn member(config: &Config, listen: Listen, identity: &Identity) -> Member {
    let host = match &config.advertise {
        Some(host) => Some(host.clone()),
        None => own_name_among(&config.peers, listen.peer).await,
    };
    let address = |listen: SocketAddr| match &host {
        Some(host) => format!("{host}:{}", listen.port()),
        None if listen.ip().is_unspecified() => format!("{}:{}", host_name(), listen.port()),
        None => listen.to_string(),
    };
    Member {
        id: identity.node,
        peer_address: address(listen.peer),
        client_address: address(listen.client),
        http_address: address(listen.http),
        incarnation: Some(identity.incarnation),
        rules: Some(LogVersion::LATEST),
    }
}

/// The host of the first peer that resolves to where this node listens.
async fn own_name_among(peers: &[String], listen: SocketAddr) -> Option<String> {
    let is_own = |ip: IpAddr| match listen.ip().is_unspecified() {
        // A socket can be bound only to an address of this machine.
        true => UdpSocket::bind((ip, 0)).is_ok(),
        false => ip == listen.ip(),
    };
    let resolved =
        join_all(peers.iter().map(|peer| timeout(LOOKUP_TIMEOUT, lookup_host(peer.clone())))).await;
    peers.iter().zip(resolved).find_map(|(peer, resolved)| {
        let is_this =
            resolved.ok()?.ok()?.any(|address| address.port() == listen.port() && is_own(address.ip()));
        Some(peer.rsplit_once(':').filter(|_| is_this)?.0.to_owned())
    })
}

fn host_name() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_lowercase();
    if address::check(&format!("{name}:1")).is_ok() { name } else { "localhost".to_owned() }
}
