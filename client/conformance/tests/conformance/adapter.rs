//! A process of the client under test: it gets orders, and reports how they ended.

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

/// For everything that must happen at last. Generous, because the machine may be busy.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Open files are limited as by default on Linux.
const LIMITED: &str = "ulimit -n 1024; exec \"$@\"";

/// How often sockets are counted: once in so many reports.
const COUNT_SOCKETS_EVERY: usize = 50;

/// How an order ended.
#[derive(Debug, Deserialize)]
pub struct Report {
    pub id: u64,
    pub end: String,
    #[serde(default)]
    pub why: Option<String>,
}

pub struct Adapter {
    process: Child,
    orders: ChildStdin,
    reports: UnboundedReceiver<Report>,
    log: NamedTempFile,
    /// Orders that have not ended.
    open: usize,
    is_suspended: bool,
    sockets_max: usize,
}

/// What is left of a process.
pub struct Remains {
    /// What it wrote to its standard error.
    pub log: String,
    /// The most sockets that it had at the same time.
    pub sockets_max: usize,
}

impl Adapter {
    pub fn start(command_line: &str, nodes: &str, environment: &BTreeMap<String, String>) -> Adapter {
        let log = NamedTempFile::new().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", LIMITED, "adapter"]).args(command_line.split_whitespace());
        command.env("TOLLGATE_NODES", nodes).envs(environment).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log.reopen().unwrap());
        let mut process = command.spawn().unwrap();
        let (orders, reports) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        let reports = read(reports);
        Adapter { process, orders, reports, log, open: 0, is_suspended: false, sockets_max: 0 }
    }

    pub async fn order(&mut self, order: &Value) {
        self.orders.write_all(format!("{order}\n").as_bytes()).await.unwrap();
        self.open += 1;
    }

    /// Waits until no more than so many orders are open, and adds how the others ended. A suspended process is not waited for.
    pub async fn finish(&mut self, open: usize, reports: &mut Vec<Report>) {
        while self.open > open && !self.is_suspended {
            if self.open.is_multiple_of(COUNT_SOCKETS_EVERY) {
                self.sockets_max = self.sockets_max.max(self.sockets());
            }
            let report = timeout(PATIENCE, self.reports.recv()).await;
            let report = report.unwrap_or_else(|_| panic!("{} orders do not end", self.open));
            reports.push(report.expect("the adapter goes on"));
            self.open -= 1;
        }
    }

    /// What has ended since somebody waited for it.
    pub fn unread_reports(&mut self) -> impl Iterator<Item = Report> {
        std::iter::from_fn(|| self.reports.try_recv().ok())
    }

    /// Nothing in the process runs any more, but time passes: as when a laptop is closed, or a machine swaps.
    pub fn suspend(&mut self) {
        self.signal(Signal::SIGSTOP);
        self.is_suspended = true;
    }

    pub fn resume(&mut self) {
        self.signal(Signal::SIGCONT);
        self.is_suspended = false;
    }

    /// As `kill -9`.
    pub async fn kill(mut self) -> Remains {
        self.process.kill().await.unwrap();
        self.remains()
    }

    /// Its standard input ends, and then its program.
    pub async fn end(self) -> Remains {
        let Adapter { mut process, orders, log, sockets_max, .. } = self;
        drop(orders);
        timeout(PATIENCE, process.wait()).await.expect("the adapter ends with its input").unwrap();
        Remains { log: fs::read_to_string(log.path()).unwrap(), sockets_max }
    }

    /// It is asked to end, as by a container's runtime.
    pub async fn terminate(mut self) -> Remains {
        self.signal(Signal::SIGTERM);
        timeout(PATIENCE, self.process.wait()).await.expect("the adapter ends after SIGTERM").unwrap();
        self.remains()
    }

    fn remains(&self) -> Remains {
        Remains { log: self.log(), sockets_max: self.sockets_max }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap()
    }

    fn signal(&self, signal: Signal) {
        let id = self.process.id().expect("it has not ended").try_into().unwrap();
        kill(Pid::from_raw(id), signal).unwrap();
    }

    fn sockets(&self) -> usize {
        let files = self.process.id().and_then(|id| fs::read_dir(format!("/proc/{id}/fd")).ok());
        let links = files.into_iter().flatten().filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        links.filter(|link| link.to_string_lossy().starts_with("socket:")).count()
    }
}

/// Reads all the time: an adapter that cannot write would read no orders.
fn read(reports: ChildStdout) -> UnboundedReceiver<Report> {
    let (sender, receiver) = unbounded_channel();
    let mut lines = BufReader::new(reports).lines();
    tokio::spawn(async move {
        while let Some(line) = lines.next_line().await.unwrap() {
            sender.send(serde_json::from_str(&line).expect(&line)).unwrap_or_default();
        }
    });
    receiver
}
