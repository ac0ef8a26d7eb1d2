//! The thread that forwards signals to a program, and reaps the program and its orphans.
//!
//! Orphans are the processes that the program leaves behind. This process catches SIGTSTP (Ctrl-Z) to forward
//! it, so it must suspend itself explicitly for the shell to see the job as stopped.

use std::{
    fs::File,
    io::{self, IsTerminal},
    os::unix::process::ExitStatusExt,
    process::ExitStatus,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use nix::{
    libc::siginfo_t,
    sys::signal::{Signal, kill, raise},
    unistd::{Pid, getpgid, getpgrp, getsid},
};
use rustix::process::{WaitOptions, wait};
use signal_hook::{
    consts::signal::*,
    iterator::{SignalsInfo, exfiltrator::WithRawSiginfo},
};

use crate::orphans::{Orphans, children};

/// On Linux, the `si_code` of a signal from the terminal.
const SI_KERNEL: i32 = 0x80;

pub struct Supervisor {
    signals: SignalsInfo<WithRawSiginfo>,
    was_asked_to_end: Arc<AtomicBool>,
    /// Whether SIGTSTP has arrived since the last SIGCONT.
    is_asked_to_suspend: bool,
    ctrl_c_count: u64,
}

impl Supervisor {
    /// `signals` must include SIGCHLD. The supervisor sets `was_asked_to_end` when a signal asks the program
    /// to end.
    pub fn new(signals: SignalsInfo<WithRawSiginfo>, was_asked_to_end: Arc<AtomicBool>) -> Supervisor {
        Supervisor { signals, was_asked_to_end, is_asked_to_suspend: false, ctrl_c_count: 0 }
    }

    /// Forwards signals until the program has ended.
    pub fn follow_program(&mut self, program: Pid) -> ExitStatus {
        let mut is_program_suspended = false;
        loop {
            // The program may handle SIGTSTP and keep working, so this process waits until the program is
            // suspended.
            let should_suspend =
                self.is_asked_to_suspend && is_program_suspended && may_suspend_with(program);
            for signal in self.wait_for_signals(should_suspend) {
                forward(&signal, program);
            }
            // Without blocking, collect every child that has ended, was suspended (`UNTRACED`) or has
            // continued.
            let options = WaitOptions::NOHANG | WaitOptions::UNTRACED | WaitOptions::CONTINUED;
            while let Ok(Some((id, status))) = wait(options) {
                if id.as_raw_pid() != program.as_raw() {
                    continue;
                }
                if status.exited() || status.signaled() {
                    return ExitStatus::from_raw(status.as_raw());
                }
                is_program_suspended = status.stopped();
            }
        }
    }

    /// Forwards signals until the orphans have ended, or until a second Ctrl-C. After the first, they may
    /// still be saving their work.
    pub fn follow_orphans(&mut self, orphans: &Orphans) {
        let mut should_suspend = false;
        while reap_and_check_for_children() && !orphans.remaining().is_empty() {
            for signal in self.wait_for_signals(should_suspend) {
                for orphan in orphans.remaining() {
                    forward(&signal, orphan);
                }
                match signal.si_signo {
                    SIGINT if self.ctrl_c_count > 1 => return,
                    SIGTSTP => should_suspend = is_from_terminal(&signal),
                    _ => {}
                }
            }
            // Drop the request if a SIGCONT has followed it, or if this process has already been suspended
            // for it.
            should_suspend &= self.is_asked_to_suspend;
        }
    }

    /// Waits for signals. With `should_suspend`, the whole process is suspended during the wait.
    fn wait_for_signals(&mut self, should_suspend: bool) -> Vec<siginfo_t> {
        let mut signals: Vec<_> = self.signals.pending().collect();
        if signals.is_empty() {
            if should_suspend {
                self.is_asked_to_suspend = false;
                // This returns only when the process is continued.
                let _ = raise(Signal::SIGSTOP);
            }
            signals.extend(self.signals.wait());
        }
        // The order of arrival is unknown. With SIGCONT last, the program cannot stay suspended by mistake.
        signals.sort_by_key(|signal| signal.si_signo == SIGCONT);
        for signal in &signals {
            self.record(signal);
        }
        signals
    }

    /// Remembers whether the signal asks the program to end, suspend or continue.
    fn record(&mut self, signal: &siginfo_t) {
        match signal.si_signo {
            SIGHUP | SIGINT | SIGQUIT | SIGTERM => self.was_asked_to_end.store(true, Ordering::Relaxed),
            SIGTSTP => self.is_asked_to_suspend = true,
            SIGCONT => self.is_asked_to_suspend = false,
            _ => {}
        }
        if signal.si_signo == SIGINT && is_from_terminal(signal) {
            self.ctrl_c_count += 1;
        }
    }
}

/// Passes a signal on, except for SIGCHLD and for signals that the terminal has already sent to the process
/// through its group.
fn forward(signal: &siginfo_t, process: Pid) {
    let has_reached_process = is_from_terminal(signal) && getpgid(Some(process)) == Ok(getpgrp());
    if signal.si_signo != SIGCHLD && !has_reached_process {
        let _ = kill(process, Signal::try_from(signal.si_signo).ok());
    }
}

/// Whether this process may suspend itself along with the program. With a terminal it must, so that the shell
/// gets the terminal back. Without a terminal, it keeps running if the program has children, which may still
/// be working.
fn may_suspend_with(program: Pid) -> bool {
    File::open("/dev/tty").is_ok() || children(program).is_empty()
}

/// Reaps the children that have ended, and returns whether any child is left.
fn reap_and_check_for_children() -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            // Children exist, but none has ended. Without any children, `wait` fails.
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// Whether the terminal has sent a signal to this whole process group.
fn is_from_terminal(signal: &siginfo_t) -> bool {
    // Other systems do not mark such signals, so guess from the kind of signal.
    if !cfg!(target_os = "linux") {
        return matches!(signal.si_signo, SIGINT | SIGQUIT | SIGWINCH | SIGTSTP) && io::stdin().is_terminal();
    }
    match signal.si_signo {
        // A timer's signal comes from the kernel too, but not from the terminal.
        SIGALRM => false,
        // Only the session's leader gets the signals of a hang-up.
        SIGHUP | SIGCONT if getsid(None) == Ok(Pid::this()) => false,
        _ => signal.si_code == SI_KERNEL,
    }
}
