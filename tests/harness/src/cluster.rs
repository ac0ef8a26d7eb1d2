//! A cluster of complete nodes in one process. Each has its own thread, runtime, sockets and data directory,
//! so it can be killed like a separate process.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
    time::Duration,
};

use tempfile::TempDir;
use tokio::{
    runtime::Builder,
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tollgate_definitions::size::Size;
use tollgate_net::threads::Threads;
use tollgate_proto::v1::{
    cluster_service_client::ClusterServiceClient, permit_service_client::PermitServiceClient,
    resource_service_client::ResourceServiceClient,
};
use tollgate_replica::{
    fatal::{DataDirError, Fatal},
    members::{Member, NodeId},
};
use tollgate_server::{
    config::{Config, Settings, check},
    node::Node,
    server::{Server, ServerError},
};
use tonic::transport::{Channel, Endpoint};

use crate::{Addresses, WAIT_TIMEOUT, admission::Admission};

/// The shutdown signal for a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    NotRequested,
    Graceful,
    /// Like `kill -9`: the node's tasks are dropped without cleanup.
    Kill,
}

/// An in-process cluster. Dropping it kills the nodes.
pub struct Cluster {
    directory: TempDir,
    members: BTreeMap<NodeId, Member>,
    running: BTreeMap<NodeId, RunningNode>,
    _admission: Arc<Admission>,
}

struct RunningNode {
    node: Node,
    threads: Threads,
    shutdown: watch::Sender<Shutdown>,
    thread: JoinHandle<Result<(), ServerError>>,
}

impl Cluster {
    /// A new cluster of nodes 1 to `count`, all running.
    pub fn start(count: u64) -> Cluster {
        let mut cluster = Cluster::stopped(count);
        for id in 1..=count {
            cluster.restart(id);
        }
        cluster
    }

    /// A new cluster of nodes 1 to `count`, which the test starts one by one.
    pub fn stopped(count: u64) -> Cluster {
        let admission = Admission::take();
        let members = (1..=count).map(|id| (id, free_member(id))).collect();
        let directory = tempfile::tempdir().expect("a temporary directory");
        Cluster { directory, members, running: BTreeMap::new(), _admission: admission }
    }

    /// Starts a node that is not running, with the data that it has.
    pub fn restart(&mut self, id: NodeId) {
        self.restart_with(id, Settings::default());
    }

    /// Like [`Cluster::restart`], with custom settings.
    pub fn restart_with(&mut self, id: NodeId, settings: Settings) {
        let members = self.members.values().cloned().collect();
        self.launch(id, Settings { members, ..settings });
    }

    /// Like [`Cluster::restart_with`], but configures `peers` instead of fixed ids. The node must have data.
    pub fn restart_with_peers(&mut self, id: NodeId, settings: Settings) {
        let peers = self.members.values().map(|member| member.peer_address.clone()).collect();
        self.launch(id, Settings { peers, ..settings });
    }

    /// Gives a stopped node other addresses. Nodes have them in their configuration from their next start.
    pub fn move_to(&mut self, id: NodeId, addresses: Addresses) {
        self.members.insert(id, member_at(id, addresses));
    }

    /// Starts a new node that waits to be added, and returns its addresses.
    pub fn join(&mut self, id: NodeId) -> Member {
        self.members.insert(id, free_member(id));
        self.launch(id, Settings { join: Some(true), ..Settings::default() });
        self.members[&id].clone()
    }

    fn launch(&mut self, id: NodeId, settings: Settings) {
        let config = self.config(id, settings);
        let (shutdown, shutdown_signal) = watch::channel(Shutdown::NotRequested);
        let (started, started_receiver) = mpsc::channel();
        let thread = thread::spawn(move || run(config, &started, shutdown_signal));
        let Ok((node, threads)) = started_receiver.recv_timeout(WAIT_TIMEOUT) else {
            panic!("node {id} does not start: {:?}", thread.join());
        };
        self.running.insert(id, RunningNode { node, threads, shutdown, thread });
    }

    fn config(&self, id: NodeId, settings: Settings) -> Config {
        let member = &self.members[&id];
        let address = |text: &String| Some(text.parse().expect("an address of this module"));
        let defaults = Settings {
            node_id: settings.peers.is_empty().then_some(id),
            data_dir: Some(self.data_dir(id)),
            listen_client: address(&member.client_address),
            listen_peer: address(&member.peer_address),
            listen_http: address(&member.http_address),
            snapshot_log: Some(Size::mebibytes(1)),
            // More than one, also on a machine with two cores.
            connection_threads: Some(3),
            cluster: Some("test".to_owned()),
            ..Settings::default()
        };
        check(settings.with_fallback(defaults)).expect("a valid configuration")
    }

    /// The directory that has the data of all nodes. A test may add its own files.
    pub fn directory(&self) -> &TempDir {
        &self.directory
    }

    /// The addresses of a node.
    pub fn member(&self, id: NodeId) -> &Member {
        &self.members[&id]
    }

    /// Where a node keeps its data.
    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        self.directory.path().join(format!("node-{id}"))
    }

    /// Stops a node abruptly.
    pub fn kill(&mut self, id: NodeId) {
        // The node may already have stopped with an error.
        let _ = self.shutdown(id, Shutdown::Kill);
    }

    /// Shuts a node down gracefully.
    pub fn stop(&mut self, id: NodeId) -> Result<(), ServerError> {
        self.shutdown(id, Shutdown::Graceful)
    }

    fn shutdown(&mut self, id: NodeId, mode: Shutdown) -> Result<(), ServerError> {
        let RunningNode { shutdown, thread, .. } = self.running.remove(&id).expect("a running node");
        shutdown.send_replace(mode);
        thread.join().expect("a node does not panic")
    }

    /// Waits until a node stops by itself, and returns its result.
    pub fn wait_for_exit(&mut self, id: NodeId) -> Result<(), ServerError> {
        let RunningNode { shutdown, thread, .. } = self.running.remove(&id).expect("a running node");
        let ended = thread.join().expect("a node does not panic");
        // Keep the sender until now, because dropping it would itself stop the node.
        drop(shutdown);
        ended
    }

    /// The ids of the nodes that run.
    pub fn running(&self) -> Vec<NodeId> {
        self.running.keys().copied().collect()
    }

    /// Waits until all running nodes agree on a leader, and returns its id.
    pub async fn leader(&self) -> NodeId {
        let agreed = async {
            loop {
                if let Some(leader) = self.agreed_leader() {
                    return leader;
                }
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(WAIT_TIMEOUT, agreed).await.expect("a leader that all nodes know")
    }

    /// The leader that all running nodes name, unless it has been stopped and they have not noticed yet.
    fn agreed_leader(&self) -> Option<NodeId> {
        let mut leaders = self.running.values().map(|running| running.node.status.borrow().leader);
        let leader = leaders.next().flatten()?;
        let is_agreed = self.running.contains_key(&leader) && leaders.all(|other| other == Some(leader));
        is_agreed.then_some(leader)
    }

    /// A node that runs and does not lead.
    pub async fn follower(&self) -> NodeId {
        let leader = self.leader().await;
        self.running().into_iter().find(|id| *id != leader).expect("a second node")
    }

    /// What a running node shares with its services.
    pub fn node(&self, id: NodeId) -> &Node {
        &self.running[&id].node
    }

    /// The threads that serve a running node's clients.
    pub fn threads(&self, id: NodeId) -> &Threads {
        &self.running[&id].threads
    }

    /// Where clients reach a node.
    pub fn client_address(&self, id: NodeId) -> &str {
        &self.members[&id].client_address
    }

    /// A client of this node's PermitService.
    pub fn permits(&self, id: NodeId) -> PermitServiceClient<Channel> {
        PermitServiceClient::new(self.channel(id))
    }

    /// A client of this node's ResourceService.
    pub fn resources(&self, id: NodeId) -> ResourceServiceClient<Channel> {
        ResourceServiceClient::new(self.channel(id))
    }

    /// A client of this node's ClusterService.
    pub fn administration(&self, id: NodeId) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::new(self.channel(id))
    }

    fn channel(&self, id: NodeId) -> Channel {
        let address = format!("http://{}", self.client_address(id));
        Endpoint::from_shared(address).expect("a valid address").connect_lazy()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in self.running() {
            self.kill(id);
        }
    }
}

/// Runs a node on the current thread until it is stopped or killed.
fn run(
    config: Config,
    started: &mpsc::Sender<(Node, Threads)>,
    mut shutdown_signal: watch::Receiver<Shutdown>,
) -> Result<(), ServerError> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(async {
        let server = start(config).await?;
        // Sending fails only if `launch` has stopped waiting for this node.
        let _ = started.send((server.node().clone(), server.threads().clone()));
        let mut kill_signal = shutdown_signal.clone();
        let stopped =
            async move { _ = shutdown_signal.wait_for(|shutdown| *shutdown == Shutdown::Graceful).await };
        tokio::select! {
            ended = server.run(stopped) => ended,
            _ = kill_signal.wait_for(|shutdown| *shutdown == Shutdown::Kill) => Ok(()),
        }
    });
    runtime.shutdown_background();
    ended
}

/// Starts a node. Retries while the threads of its killed predecessor still hold the files.
async fn start(config: Config) -> Result<Server, ServerError> {
    let began = Instant::now();
    loop {
        match Server::start(config.clone()).await {
            Err(
                ServerError::Fatal(Fatal::LogRead { .. }) | ServerError::DataDir(DataDirError::Locked { .. }),
            ) if began.elapsed() < WAIT_TIMEOUT / 2 => {
                sleep(Duration::from_millis(20)).await;
            }
            started => return started,
        }
    }
}

/// A member on ports of its own.
fn free_member(id: NodeId) -> Member {
    member_at(id, Addresses::free())
}

fn member_at(id: NodeId, addresses: Addresses) -> Member {
    let Addresses { client, peer, http } = addresses;
    Member {
        id,
        client_address: client,
        peer_address: peer,
        http_address: http,
        incarnation: None,
        log_version: None,
    }
}
