//! Connects to the servers that a benchmark compares.

use std::net::SocketAddr;

use tollgate_client::v1::{GetClusterResponse, Member};
use tonic::service::interceptor::InterceptedService;

use crate::{
    calls::Connection,
    cpu::Process,
    credentials::{Bearer, Credentials},
    error::Error,
    plan::Target,
};

/// The HTTP/2 window that nodes and the Rust client use. With a smaller one, h2 mistakes many small messages
/// for a flood.
pub const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// A server under test, with its own connections.
pub struct Side {
    /// The side's name in the report.
    pub name: &'static str,
    /// The connections, 1 or more.
    pub connections: Vec<Connection>,
    /// The addresses of the side's nodes. Empty for the floor.
    pub addresses: Vec<String>,
    /// The local processes that do the side's work, with their names.
    pub processes: Vec<(String, Process)>,
    /// The token and TLS settings of the connections.
    pub credentials: Credentials,
}

impl Side {
    /// Connects to a part of the cluster.
    pub async fn connect_to_cluster(
        target: Target,
        cluster: &GetClusterResponse,
        credentials: &Credentials,
        connection_count: usize,
    ) -> Result<Side, Error> {
        let members = select_members(target, cluster)?;
        if connection_count < members.len() {
            let node_count = members.len();
            let target = target.name();
            return Err(Error::Usage(format!(
                "--connections must be at least {node_count} for --target {target}, one for each node"
            )));
        }
        let credentials = if target == Target::Plain { Credentials::default() } else { credentials.clone() };
        let round_robin =
            members.iter().cycle().take(connection_count).map(|member| member.client_address.as_str());
        let mut bearer = credentials.bearer()?;
        bearer.is_traced = target == Target::Traced;
        let connections = connect(round_robin, &credentials, &bearer).await?;
        let addresses = members.iter().map(|member| member.client_address.clone()).collect();
        // Measure the CPU time of all nodes, because replication also loads those that the side does not
        // connect to.
        let processes = local_processes(cluster).await;
        Ok(Side { name: target.name(), connections, addresses, processes, credentials })
    }

    /// Connects to the floor.
    pub async fn connect_to_floor(
        address: SocketAddr,
        process_id: u32,
        connection_count: usize,
    ) -> Result<Side, Error> {
        let address = address.to_string();
        let credentials = Credentials::default();
        let addresses = std::iter::repeat_n(address.as_str(), connection_count);
        let connections = connect(addresses, &credentials, &Bearer::default()).await?;
        let processes = vec![("floor".to_owned(), Process(process_id))];
        Ok(Side { name: "floor", connections, addresses: Vec::new(), processes, credentials })
    }
}

fn select_members(target: Target, cluster: &GetClusterResponse) -> Result<Vec<&Member>, Error> {
    let mut members: Vec<&Member> = cluster.members.iter().filter(|member| member.reachable).collect();
    match target {
        Target::All => {}
        Target::Leader | Target::Plain | Target::Traced => members.retain(|member| member.leader),
        Target::Follower => {
            members.retain(|member| !member.leader);
            members.truncate(1);
        }
    }
    if members.is_empty() {
        Err(Error::Target(format!("the cluster has no {} that can be reached", target.name())))
    } else {
        Ok(members)
    }
}

async fn connect(
    addresses: impl Iterator<Item = &str>,
    credentials: &Credentials,
    bearer: &Bearer,
) -> Result<Vec<Connection>, Error> {
    let mut connections = Vec::new();
    for address in addresses {
        let failed = |source| Error::Connect { address: address.to_owned(), source };
        let endpoint = credentials.endpoint(address).map_err(failed)?;
        let endpoint = endpoint.initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let channel = endpoint.connect().await.map_err(failed)?;
        connections.push(Connection::new(InterceptedService::new(channel, bearer.clone())));
    }
    Ok(connections)
}

/// The processes of the nodes that run on this machine, with their names in the report.
async fn local_processes(cluster: &GetClusterResponse) -> Vec<(String, Process)> {
    let mut processes = Vec::new();
    for member in &cluster.members {
        if let Some(process) = process_listening_at(&member.client_address).await {
            let leads = if member.leader { " (leader)" } else { "" };
            processes.push((format!("node {}{leads}", member.id), process));
        }
    }
    processes
}

async fn process_listening_at(address: &str) -> Option<Process> {
    let mut addresses = tokio::net::lookup_host(address).await.ok()?;
    addresses.find_map(Process::listening_at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_benchmark_connects_only_to_reachable_nodes_with_the_chosen_role() {
        let leader = |id| Member { id, leader: true, reachable: true, ..Member::default() };
        let follower = |id| Member { id, reachable: true, ..Member::default() };
        let cluster = GetClusterResponse {
            members: vec![Member { reachable: false, ..follower(1) }, leader(2), follower(3)],
            ..GetClusterResponse::default()
        };
        let ids = |target| {
            select_members(target, &cluster).unwrap().iter().map(|member| member.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(Target::Leader), [2]);
        assert_eq!(ids(Target::Follower), [3]);
        assert_eq!(ids(Target::All), [2, 3]);
        let alone = GetClusterResponse { members: vec![leader(1)], ..GetClusterResponse::default() };
        assert!(
            select_members(Target::Follower, &alone)
                .is_err_and(|error| error.to_string().contains("no follower"))
        );
    }
}
