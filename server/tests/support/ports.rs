//! Ports for clusters of tests.

use std::{
    net::TcpListener,
    process,
    sync::atomic::{AtomicU32, Ordering},
};

/// Ports that three nodes and a proxy use, counted from the first one.
const PORTS: [u16; 11] = [0, 1, 2, 5, 7, 10, 11, 12, 20, 21, 22];

/// A first port whose others are free, too, and given to no other test of this process. All are below those that systems give to outgoing
/// connections: one of these could take a port before the node does that it is meant for.
pub fn free_base_port() -> u16 {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    loop {
        // Each process begins elsewhere.
        let block = process::id().wrapping_mul(61).wrapping_add(TAKEN.fetch_add(1, Ordering::Relaxed));
        let base = 10_000 + u16::try_from(block % 700).unwrap() * 30;
        if PORTS.iter().all(|offset| free(base + offset)) {
            return base;
        }
    }
}
