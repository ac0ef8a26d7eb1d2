//! Finds the local process that listens on an address, and reads its CPU time from `/proc`. The figure is
//! optional: it is left out on systems without `/proc`, and for processes of other users.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use tollgate_net::ports::listening_process;

/// The unit of CPU times in `/proc`. It does not depend on the kernel's own tick rate.
const TICKS_PER_SECOND: u64 = 100;

/// A process of this machine, by its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process(pub u32);

impl Process {
    /// Finds the process that listens on this address, if it is local and this user may inspect it.
    pub fn listening_at(address: SocketAddr) -> Option<Process> {
        if !is_of_this_machine(address.ip()) {
            return None;
        }
        listening_process(address.port()).map(Process)
    }

    /// The CPU time that all threads of the process have used, with a resolution of 10 ms.
    pub fn cpu(self) -> Option<Duration> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0)).ok()?;
        let ticks = used_ticks(&stat)?;
        Some(Duration::from_millis(ticks * (1_000 / TICKS_PER_SECOND)))
    }
}

fn is_of_this_machine(ip: IpAddr) -> bool {
    // Only addresses of this machine can be bound.
    ip.is_loopback() || std::net::UdpSocket::bind((ip, 0)).is_ok()
}

/// Sums the ticks in user and kernel mode. The process name before them may contain any character, including
/// parentheses.
fn used_ticks(stat: &str) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    // Skip to `utime` and `stime`, which are fields 14 and 15 of `/proc/PID/stat`. The name is field 2.
    let mut fields = after_name.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let kernel: u64 = fields.next()?.parse().ok()?;
    Some(user + kernel)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_times_are_parsed_from_proc() {
        let stat = "12 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20 0";
        assert_eq!(used_ticks(stat), Some(250 + 50));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_process_is_found_by_its_listening_address() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let this = Process::listening_at(listener.local_addr().unwrap()).unwrap();
        assert_eq!(this, Process(std::process::id()));
        assert!(this.cpu().is_some());
    }
}
