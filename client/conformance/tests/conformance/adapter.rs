//! Controls an adapter: a child process that wraps the client under test. The test writes commands to its
//! standard input as lines of JSON, and reads a report on each finished command from its standard output.

use std::{collections::BTreeMap, fs, process::Stdio, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde::Deserialize;
use serde_json::Value;
use tempfile::NamedTempFile;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::timeout,
};

/// The timeout of every wait. It is generous, because the machine may be busy.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// A shell script that runs its arguments with Linux's default limit of open files.
const WITH_FILE_LIMIT: &str = "ulimit -n 1024; exec \"$@\"";

/// The number of reports between two counts of the process's sockets.
const COUNT_SOCKETS_EVERY: usize = 50;

/// How a command ended.
#[derive(Debug, Deserialize)]
pub struct Report {
    pub id: u64,
    /// The outcome, such as `done`, `denied` or `failed`.
    #[serde(rename = "end")]
    pub outcome: String,
    /// The error message, if any.
    #[serde(default, rename = "why")]
    pub error: Option<String>,
}

pub struct Adapter {
    process: Child,
    stdin: ChildStdin,
    reports: UnboundedReceiver<Report>,
    log: NamedTempFile,
    /// The number of commands whose report has not been collected yet.
    unfinished_commands: usize,
    is_suspended: bool,
    sockets_max: usize,
}

/// The observations from a process that has exited.
pub struct ExitSummary {
    /// The process's standard error.
    pub log: String,
    /// The most sockets that it had at the same time.
    pub sockets_max: usize,
}

impl Adapter {
    pub fn start(command_line: &str, nodes: &str, environment: &BTreeMap<String, String>) -> Adapter {
        let log = NamedTempFile::new().unwrap();
        let mut command = Command::new("sh");
        // "adapter" becomes the script's `$0`, so that `$@` is the whole command line.
        command.args(["-c", WITH_FILE_LIMIT, "adapter"]).args(command_line.split_whitespace());
        command.env("TOLLGATE_NODES", nodes).envs(environment).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log.reopen().unwrap());
        let mut process = command.spawn().unwrap();
        let stdin = process.stdin.take().unwrap();
        let reports = read_reports(process.stdout.take().unwrap());
        Adapter { process, stdin, reports, log, unfinished_commands: 0, is_suspended: false, sockets_max: 0 }
    }

    pub async fn send_command(&mut self, command: &Value) {
        self.stdin.write_all(format!("{command}\n").as_bytes()).await.unwrap();
        self.unfinished_commands += 1;
    }

    /// Collects reports until at most `unfinished_max` commands are unfinished. Returns at once if the
    /// process is suspended.
    pub async fn collect_reports(&mut self, unfinished_max: usize, reports: &mut Vec<Report>) {
        while self.unfinished_commands > unfinished_max && !self.is_suspended {
            if self.unfinished_commands.is_multiple_of(COUNT_SOCKETS_EVERY) {
                self.sockets_max = self.sockets_max.max(self.count_sockets());
            }
            let report = timeout(TIMEOUT, self.reports.recv()).await;
            let report = report
                .unwrap_or_else(|_| panic!("{} commands did not finish in time", self.unfinished_commands));
            reports.push(report.expect("the adapter is still running"));
            self.unfinished_commands -= 1;
        }
    }

    /// The reports that have arrived and were not collected yet.
    pub fn unread_reports(&mut self) -> impl Iterator<Item = Report> {
        std::iter::from_fn(|| self.reports.try_recv().ok())
    }

    /// Suspends the process, as when a laptop is closed or a machine swaps.
    pub fn suspend(&mut self) {
        self.signal(Signal::SIGSTOP);
        self.is_suspended = true;
    }

    pub fn resume(&mut self) {
        self.signal(Signal::SIGCONT);
        self.is_suspended = false;
    }

    /// Kills the process with SIGKILL.
    pub async fn kill(mut self) -> ExitSummary {
        self.process.kill().await.unwrap();
        self.exit_summary()
    }

    /// Closes the process's standard input, and waits for it to exit.
    pub async fn close_stdin_and_wait(self) -> ExitSummary {
        let Adapter { mut process, stdin, log, sockets_max, .. } = self;
        drop(stdin);
        timeout(TIMEOUT, process.wait())
            .await
            .expect("the adapter must exit when its input is closed")
            .unwrap();
        ExitSummary { log: fs::read_to_string(log.path()).unwrap(), sockets_max }
    }

    /// Sends SIGTERM, and waits for the process to exit.
    pub async fn terminate(mut self) -> ExitSummary {
        self.signal(Signal::SIGTERM);
        timeout(TIMEOUT, self.process.wait()).await.expect("the adapter must exit after SIGTERM").unwrap();
        self.exit_summary()
    }

    fn exit_summary(&self) -> ExitSummary {
        ExitSummary { log: self.log(), sockets_max: self.sockets_max }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }

    fn signal(&self, signal: Signal) {
        let id = self.process.id().expect("the process is still running").try_into().unwrap();
        kill(Pid::from_raw(id), signal).unwrap();
    }

    fn count_sockets(&self) -> usize {
        // The process may exit, or close files, during the count.
        let Some(id) = self.process.id() else { return 0 };
        let Ok(files) = fs::read_dir(format!("/proc/{id}/fd")) else { return 0 };
        let targets = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
        targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count()
    }
}

/// Reads reports in the background, because an adapter whose output is blocked stops reading commands.
fn read_reports(stdout: ChildStdout) -> UnboundedReceiver<Report> {
    let (sender, receiver) = unbounded_channel();
    let mut lines = BufReader::new(stdout).lines();
    tokio::spawn(async move {
        while let Some(line) = lines.next_line().await.unwrap() {
            let report = serde_json::from_str(&line).expect(&line);
            // The send fails only after the scenario has ended.
            let _ = sender.send(report);
        }
    });
    receiver
}
