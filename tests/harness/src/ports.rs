//! Ports that no other test has.
//!
//! They are below the range for outgoing connections, which could take a port while its node is down. Suites
//! in other processes look for ports too, so each claims a port by holding the UDP port of the same number.

use std::{
    collections::VecDeque,
    net::{TcpListener, UdpSocket},
    process,
    sync::atomic::{AtomicU32, Ordering},
};

use parking_lot::Mutex;
use tollgate_net::open_files;

const FIRST_PORT: u32 = 10_000;
const PORT_COUNT: u32 = 21_000;

/// The ports that `tollgate dev`, its proxy and their tests use, counted from the base port.
const BLOCK: [u16; 13] = [0, 1, 2, 3, 4, 5, 7, 10, 11, 12, 20, 21, 22];
const BLOCK_LENGTH: u32 = 30;

/// Older claims are dropped beyond this number, or when they take an eighth of the files that may be open.
const CLAIMS_MAX: usize = 32 * BLOCK.len();

/// One free port.
pub fn free_port() -> u16 {
    let (offsets, step) = ([0], 1);
    claim_next(&offsets, step)
}

/// The first port of a free block, for `--base-port`.
pub fn free_base_port() -> u16 {
    claim_next(&BLOCK, BLOCK_LENGTH)
}

/// Claims the ports at `offsets` from the next free base. The bases are `step` apart.
fn claim_next(offsets: &[u16], step: u32) -> u16 {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    static CLAIMS: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    loop {
        // Each process begins elsewhere. The factor moves processes with consecutive ids apart.
        let number = process::id().wrapping_mul(61).wrapping_add(TRIED.fetch_add(1, Ordering::Relaxed));
        let block = number % (PORT_COUNT / step);
        let base = u16::try_from(FIRST_PORT + block * step).expect("within the range of ports");
        let claimed: Option<Vec<_>> = offsets.iter().map(|offset| claim(base + offset)).collect();
        if let Some(claimed) = claimed {
            let mut claims = CLAIMS.lock();
            for claim in claimed {
                claims.push_front(claim);
            }
            let files = open_files::raise_limit().unwrap_or(u64::MAX);
            claims.truncate(CLAIMS_MAX.min((files / 8) as usize));
            return base;
        }
    }
}

/// Returns the UDP socket that claims the port, if no other test has claimed it and its TCP port is free.
fn claim(port: u16) -> Option<UdpSocket> {
    let claim = UdpSocket::bind(("127.0.0.1", port)).ok()?;
    TcpListener::bind(("127.0.0.1", port)).is_ok().then_some(claim)
}
