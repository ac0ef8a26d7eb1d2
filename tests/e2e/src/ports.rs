//! Ports for the nodes of tests.

use std::{
    collections::VecDeque,
    net::{TcpListener, UdpSocket},
    process,
    sync::atomic::{AtomicU32, Ordering},
};

use parking_lot::Mutex;

/// Older claims are dropped: a process may be allowed only 1,024 descriptors.
const CLAIMS_MAX: usize = 128;

/// A port that nobody has. Below those that the system gives to outgoing connections, so that none takes it while a node is down.
///
/// Tests in other processes look for ports, too. Each claims its own by holding the UDP port of the same number.
pub fn free_port() -> u16 {
    const FIRST: u32 = 10_000;
    const COUNT: u32 = 20_000;
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    static CLAIMS: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    loop {
        let number = TAKEN.fetch_add(1, Ordering::Relaxed).wrapping_add(process::id().wrapping_mul(64));
        let port = u16::try_from(FIRST + number % COUNT).expect("within the range of ports");
        if let Ok(claim) = UdpSocket::bind(("127.0.0.1", port))
            && TcpListener::bind(("127.0.0.1", port)).is_ok()
        {
            let mut claims = CLAIMS.lock();
            claims.push_front(claim);
            claims.truncate(CLAIMS_MAX);
            return port;
        }
    }
}
