//! A cluster of real `tollgate server` processes on loopback, which a test can kill with SIGKILL.

use std::{
    collections::BTreeMap,
    env, fs,
    path::PathBuf,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use tollgate_client::Client;

use crate::{Addresses, Process, WAIT_TIMEOUT, admission::Admission, binary};

/// The library that delays syncs. The nodes preload it if the cluster's directory has it.
const SLOW_SYNC: &str = "slow_sync.so";

/// The `leader_id` that a node reports while it knows no leader.
const NO_LEADER: u64 = 0;

/// Nodes with ids from 1, which are killed when this value is dropped.
pub struct Processes {
    directory: TempDir,
    addresses: BTreeMap<u64, Addresses>,
    running: BTreeMap<u64, Process>,
    /// Further flags of each node.
    flags: &'static [&'static str],
    _admission: Arc<Admission>,
}

impl Processes {
    /// A new cluster of three nodes, once it has a leader.
    pub async fn start() -> Processes {
        Processes::start_with(&[]).await
    }

    /// Three nodes with these flags.
    pub async fn start_with(flags: &'static [&'static str]) -> Processes {
        Processes::start_in(tempfile::tempdir().expect("a temporary directory"), 3, flags).await
    }

    /// A cluster of one node with these flags.
    pub async fn start_single(flags: &'static [&'static str]) -> Processes {
        Processes::start_in(tempfile::tempdir().expect("a temporary directory"), 1, flags).await
    }

    /// Three nodes with these flags, whose disks [`Processes::delay_syncs`] can slow down. Needs a C
    /// compiler.
    pub async fn start_with_slow_sync(flags: &'static [&'static str]) -> Processes {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/slow_sync.c");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(directory.path().join(SLOW_SYNC));
        assert!(cc.status().expect("a C compiler").success(), "{source} does not compile");
        Processes::start_in(directory, 3, flags).await
    }

    async fn start_in(directory: TempDir, count: u64, flags: &'static [&'static str]) -> Processes {
        let admission = Admission::take();
        let addresses = (1..=count).map(|id| (id, Addresses::free())).collect();
        let mut processes =
            Processes { directory, addresses, running: BTreeMap::new(), flags, _admission: admission };
        (1..=count).for_each(|id| processes.restart(id));
        processes.leader().await;
        processes
    }

    /// Starts a node that is not running, with the data that it has.
    pub fn restart(&mut self, id: u64) {
        let log = self.directory.path().join(format!("node-{id}.log"));
        let log = fs::File::options().create(true).append(true).open(log).expect("a log file");
        let mut command = binary::tollgate();
        command.args(self.addresses[&id].server_args(id, &self.directory.path().join(format!("node-{id}"))));
        command.args(self.addresses.iter().map(|(id, addresses)| addresses.member_flag(*id)));
        command.args(self.flags);
        let slow_sync = self.directory.path().join(SLOW_SYNC);
        if slow_sync.exists() {
            command.env("LD_PRELOAD", slow_sync).env("SLOW_SYNC_FILE", self.sync_delay_file(id));
        }
        let process = Process::start(command.stdout(Stdio::null()).stderr(log));
        self.running.insert(id, process.expect("the binary runs"));
    }

    /// Delays each sync of a node from now on.
    pub fn delay_syncs(&self, id: u64, delay: Duration) {
        fs::write(self.sync_delay_file(id), delay.as_millis().to_string()).expect("a file of this test");
    }

    /// Makes each sync of a node fail, until the next [`Processes::delay_syncs`].
    pub fn fail_syncs(&self, id: u64) {
        fs::write(self.sync_delay_file(id), "-1").expect("a file of this test");
    }

    fn sync_delay_file(&self, id: u64) -> PathBuf {
        self.directory.path().join(format!("node-{id}.sync-delay"))
    }

    /// The log messages of a node so far.
    pub fn log(&self, id: u64) -> String {
        fs::read_to_string(self.directory.path().join(format!("node-{id}.log"))).expect("a log file")
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, id: u64) {
        self.running.remove(&id).expect("a running node").kill();
    }

    /// A new client of all nodes, with connections of its own.
    pub fn client(&self) -> Client {
        let nodes = self.addresses.values().map(|addresses| &addresses.client);
        Client::connect(nodes).expect("addresses of this module").with_deadline(WAIT_TIMEOUT)
    }

    /// Where clients reach a node.
    pub fn client_address(&self, id: u64) -> String {
        self.addresses[&id].client.clone()
    }

    /// Where a node serves its metrics.
    pub fn http_address(&self, id: u64) -> String {
        self.addresses[&id].http.clone()
    }

    /// All addresses of a node.
    pub fn addresses(&self, id: u64) -> &Addresses {
        &self.addresses[&id]
    }

    /// The process of a running node.
    pub fn process(&self, id: u64) -> &Process {
        &self.running[&id]
    }

    /// Whether a node that was started still runs.
    pub fn is_running(&mut self, id: u64) -> bool {
        self.running.get_mut(&id).is_some_and(|process| process.ended().is_none())
    }

    /// Waits until the cluster has a leader, and returns its id.
    pub async fn leader(&self) -> u64 {
        let client = self.client();
        let known = async {
            loop {
                match client.cluster().get().await {
                    Ok(cluster) if cluster.leader_id != NO_LEADER => return cluster.leader_id,
                    _ => sleep(Duration::from_millis(50)).await,
                }
            }
        };
        timeout(WAIT_TIMEOUT, known).await.expect("a leader in time")
    }

    /// Copies the nodes' logs to a directory that outlives the test, and returns its path.
    pub fn keep_logs(&self) -> PathBuf {
        let to = env::temp_dir().join(format!("tollgate-fleet-{}", std::process::id()));
        fs::create_dir_all(&to).expect("a directory for logs");
        for id in self.addresses.keys() {
            let name = format!("node-{id}.log");
            fs::copy(self.directory.path().join(&name), to.join(&name)).expect("a log can be copied");
        }
        to
    }
}
