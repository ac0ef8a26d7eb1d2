//! A child process with signals and resource statistics.

use std::{
    fs, io,
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{self, Signal},
    unistd::Pid,
};
use tokio::time::{Instant, sleep};

/// The interval for polling whether a process has exited.
const POLL: Duration = Duration::from_millis(10);

/// The unit of processor times, on every Linux for a PC or an ARM server.
const TICKS_PER_SECOND: u64 = 100;

/// A child process, which is killed on drop.
#[derive(Debug)]
pub struct Process {
    child: Child,
}

impl Process {
    /// Starts the command without standard input.
    pub fn start(command: &mut Command) -> io::Result<Process> {
        Ok(Process { child: command.stdin(Stdio::null()).spawn()? })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal. It has no effect if the process has exited.
    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.pid()).expect("the system's numbers of processes fit");
        // The call fails only if the process has exited.
        let _ = signal::kill(Pid::from_raw(pid), signal);
    }

    /// Kills it, and waits until it is gone.
    pub fn kill(&mut self) {
        // If it has ended, there is nothing to kill.
        let _ = self.child.kill();
        // Reap the process. Its exit status does not matter.
        let _ = self.child.wait();
    }

    /// The exit status, if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits for the process to exit. Returns `None` on a timeout.
    pub async fn ends_within(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let began = Instant::now();
        loop {
            if let Some(status) = self.ended() {
                return Some(status);
            }
            if began.elapsed() > timeout {
                return None;
            }
            sleep(POLL).await;
        }
    }

    /// A field of the process's status (proc(5)), such as `THP_enabled`.
    pub fn status(&self, field: &str) -> String {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("a running process");
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.expect("a field of the status").trim().to_owned()
    }

    /// The memory that it has resident, in KiB.
    pub fn resident_kib(&self) -> u64 {
        self.kib("VmRSS")
    }

    /// The most memory that it has had resident, in KiB.
    pub fn peak_resident_kib(&self) -> u64 {
        self.kib("VmHWM")
    }

    fn kib(&self, field: &str) -> u64 {
        self.status(field).trim_end_matches(" kB").parse().expect("a number of KiB")
    }

    /// The CPU time that the process has used.
    pub fn processor_time(&self) -> Duration {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid()));
        let stat = stat.expect("the state of a running process");
        // The 12th and 13th fields after the parenthesized name are the user time and the system time
        // (proc(5)).
        let (_, fields) = stat.rsplit_once(')').expect("the name in parentheses");
        let ticks = fields.split_whitespace().skip(11).take(2);
        let ticks: u64 = ticks.map(|ticks| ticks.parse::<u64>().expect("a number of ticks")).sum();
        Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
