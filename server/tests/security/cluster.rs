//! Clusters within this process, over real sockets.

use std::{collections::BTreeMap, time::Duration};

use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tollgate_client::{Client, v1::Token};
use tollgate_replica::members::{Member, NodeId};
use tollgate_server::{
    config::{self, Settings},
    server::Server,
};

use crate::ports::free_base_port;

/// The token of the configured administrator.
pub const ADMINISTRATOR: &str = "0123456789abcdef0123456789abcdef";

/// Ample for a machine that does much else.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Some nodes. They end with this value.
pub struct Cluster {
    pub members: Vec<Member>,
    pub directory: TempDir,
    nodes: BTreeMap<NodeId, Running>,
}

/// A node that runs, and how to end it.
struct Running {
    stop: CancellationToken,
    task: AbortOnDropHandle<()>,
}

impl Cluster {
    /// Nodes with these settings, besides their own. They know the administrator by [`ADMINISTRATOR`].
    pub async fn start(size: NodeId, settings: impl Fn(&TempDir, NodeId) -> Settings) -> Cluster {
        let directory = TempDir::new().unwrap();
        std::fs::write(directory.path().join("administrator"), ADMINISTRATOR).unwrap();
        let mut cluster = Cluster { members: members(size), directory, nodes: BTreeMap::new() };
        for id in 1..=size {
            let settings = settings(&cluster.directory, id);
            cluster.run(id, settings).await;
        }
        cluster
    }

    /// Starts a node.
    pub async fn run(&mut self, id: NodeId, settings: Settings) {
        let member = &self.members[id as usize - 1];
        let own = Settings {
            node_id: Some(id),
            data_dir: Some(self.directory.path().join(format!("node-{id}"))),
            listen_client: Some(member.client_address.parse().unwrap()),
            listen_peer: Some(member.peer_address.parse().unwrap()),
            listen_http: Some(member.http_address.parse().unwrap()),
            members: self.members.clone(),
            administrator_token_file: Some(self.directory.path().join("administrator")),
            ..Settings::default()
        };
        let server = Server::start(config::check(own.over(settings)).unwrap()).await.unwrap();
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let task = AbortOnDropHandle::new(tokio::spawn(async { server.run(stopped).await.unwrap() }));
        self.nodes.insert(id, Running { stop, task });
    }

    /// Starts a node again, with other settings.
    pub async fn restart(&mut self, id: NodeId, settings: Settings) {
        if let Some(Running { stop, task }) = self.nodes.remove(&id) {
            stop.cancel();
            task.await.unwrap();
        }
        self.run(id, settings).await;
    }

    /// The address of a node for clients.
    pub fn address(&self, id: NodeId) -> &str {
        &self.members[id as usize - 1].client_address
    }

    /// A client of one node, with a token.
    pub fn bearer(&self, id: NodeId, token: &str) -> Client {
        Client::builder([self.address(id)]).token(token).connect().unwrap().with_deadline(PATIENCE)
    }

    /// The metrics of a node.
    pub async fn metrics(&self, id: NodeId, token: &str) -> String {
        get(&self.members[id as usize - 1].http_address, "/metrics", Some(token)).await
    }

    /// The administrator, once the cluster has a leader.
    pub async fn administrator(&self) -> Client {
        let client = self.bearer(1, ADMINISTRATOR);
        let answers = async {
            while !client.cluster().get().await.is_ok_and(|view| view.leader_id != 0) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, answers).await.expect("the cluster finds a leader");
        client
    }
}

/// The secret of a new token. Until the nodes of a new cluster know each other's version, there can be none.
pub async fn create(administrator: &Client, token: Token) -> String {
    let created = async {
        loop {
            match administrator.tokens().create(token.clone()).await {
                Ok(secret) => return secret,
                Err(error) if error.reason().as_deref() == Some("NOT_ALL_UPGRADED") => {
                    sleep(Duration::from_millis(50)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    };
    timeout(PATIENCE, created).await.expect("the nodes know each other at last")
}

/// What a port answers to a plain request, with a token or without.
pub async fn get(address: &str, path: &str, token: Option<&str>) -> String {
    send(address, &format!("GET {path}"), token, "").await
}

/// The JSON with which a route such as `POST /v1/permits` answers a token.
pub async fn json(address: &str, route: &str, token: &str, body: &str) -> Value {
    let answer = send(address, route, Some(token), body).await;
    serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
}

async fn send(address: &str, route: &str, token: Option<&str>, body: &str) -> String {
    let mut connection = TcpStream::connect(address).await.unwrap();
    let token = token.map(|token| format!("authorization: Bearer {token}\r\n")).unwrap_or_default();
    let content = match body.len() {
        0 => String::new(),
        length => format!("content-type: application/json\r\ncontent-length: {length}\r\n"),
    };
    let request =
        format!("{route} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{token}{content}\r\n{body}");
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    connection.read_to_end(&mut answer).await.unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

/// Members at free ports, three at most.
fn members(size: NodeId) -> Vec<Member> {
    let base_port = free_base_port();
    let member = |id| {
        let address = |offset| format!("127.0.0.1:{}", base_port + 10 * (id as u16 - 1) + offset);
        Member {
            id,
            client_address: address(0),
            peer_address: address(1),
            http_address: address(2),
            incarnation: None,
            rules: None,
        }
    };
    (1..=size).map(member).collect()
}
