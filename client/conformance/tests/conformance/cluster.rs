//! The nodes that all scenarios use.

use std::collections::BTreeMap;

use tokio::sync::{Mutex, OnceCell};
use tollgate_client::Client;
use tollgate_harness::{Processes, free_port};

use crate::secured_node::SecuredNode;

pub struct Cluster {
    running: Mutex<NodeProcesses>,
    /// The nodes' client addresses, separated by commas.
    pub nodes: String,
    /// A node that requires TLS and tokens. It starts when a scenario needs it.
    secured: OnceCell<SecuredNode>,
}

struct NodeProcesses {
    processes: Processes,
    /// The id of the node that was killed and has not been restarted.
    killed: Option<u64>,
}

impl Cluster {
    pub async fn start() -> Cluster {
        let processes = Processes::start().await;
        let nodes = [1, 2, 3].map(|id| processes.client_address(id)).join(",");
        Cluster {
            running: Mutex::new(NodeProcesses { processes, killed: None }),
            nodes,
            secured: OnceCell::new(),
        }
    }

    pub async fn client(&self) -> Client {
        self.running.lock().await.processes.client()
    }

    /// Kills the leader. Restarts a previously killed node first, so that the cluster keeps its quorum.
    pub async fn kill_leader(&self) {
        self.restart_killed().await;
        let mut running = self.running.lock().await;
        let leader = running.processes.leader().await;
        running.processes.kill(leader);
        running.killed = Some(leader);
    }

    /// Restarts the killed node, if any.
    pub async fn restart_killed(&self) {
        let mut running = self.running.lock().await;
        if let Some(node) = running.killed.take() {
            running.processes.restart(node);
            // Wait until the cluster has a leader.
            running.processes.leader().await;
        }
    }

    /// Replaces placeholders such as `{vendor}` in the values of environment variables. If there are any
    /// variables, this also starts the TLS node and defines `resource` on it, because they may point the
    /// client at that node.
    pub async fn expand_placeholders(
        &self,
        environment: &BTreeMap<String, String>,
        vendor: &str,
        resource: &str,
    ) -> BTreeMap<String, String> {
        let mut expanded = environment.clone();
        if environment.is_empty() {
            return expanded;
        }

        let secured = self.secured.get_or_init(SecuredNode::start).await;
        secured.create_resource(resource).await;
        let values = [
            ("{closed}", format!("127.0.0.1:{}", free_port())),
            ("{vendor}", vendor.to_owned()),
            ("{metrics}", self.running.lock().await.processes.http_address(1)),
            ("{tls}", secured.address.clone()),
            ("{ca}", secured.file("ca.pem")),
            ("{other_ca}", secured.file("other/ca.pem")),
            ("{token}", secured.token.clone()),
        ];
        for value in expanded.values_mut() {
            for (name, replacement) in &values {
                *value = value.replace(name, replacement);
            }
        }
        expanded
    }
}
