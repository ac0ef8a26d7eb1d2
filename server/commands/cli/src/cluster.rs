//! `tollgate cluster`: shows the cluster's status, changes its members, and transfers Raft leadership.

use std::process::ExitCode;

use serde_json::json;
use tollgate_client::{
    Client,
    v1::{AddMemberRequest, GetClusterResponse},
};
use tollgate_presentation::{
    health::{health, outage, role, warnings},
    json as shown,
};

use super::{Code, Failure, Output, duration, table::table};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Shows the members, their health, and the leader.
    Status {
        /// Exit with 4 if the cluster can grant nothing: it has no leader, or no room on its disks.
        #[arg(long)]
        check: bool,
    },
    /// Adds a node. Start the node first, with --join and an empty data directory. It becomes a voter once it
    /// has caught up.
    Add(AddArgs),
    /// Removes a node permanently, whether or not it is running. You cannot reuse its id. Fails if the
    /// remaining reachable voters would not form a quorum.
    Remove {
        /// The node's id.
        id: u64,
    },
    /// Transfers leadership to another voter, unless that one is unreachable, stalled, slow or far behind.
    Transfer {
        /// The id of the new leader [default: the healthy voter with the most up-to-date log].
        #[arg(default_value_t = 0, hide_default_value = true)]
        to: u64,
    },
    /// Changes the addresses of a member that has moved. Pass all its addresses, including the unchanged
    /// ones.
    Update(AddArgs),
    /// Serves callers without a token again, after all nodes have required tokens. First restart each node
    /// without --require-tokens.
    Open,
}

#[derive(Debug, clap::Args)]
pub struct AddArgs {
    /// The node's id. A new node needs an id of 1 or more that this cluster has never used.
    id: u64,
    /// The node's address for other nodes.
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
    /// The node's address for clients.
    #[arg(long, value_name = "HOST:PORT")]
    client: String,
    /// The node's address for metrics and health checks.
    #[arg(long, value_name = "HOST:PORT", default_value = "", hide_default_value = true)]
    http: String,
}

impl AddArgs {
    fn into_request(self) -> AddMemberRequest {
        let AddArgs { id, peer, client, http } = self;
        AddMemberRequest {
            id,
            peer_address: peer,
            client_address: client,
            http_address: http,
            existing: false,
        }
    }
}

pub async fn run(client: &Client, output: Output, command: Command) -> Result<ExitCode, Failure> {
    let cluster = client.cluster();
    match command {
        Command::Status { check } => {
            let view = cluster.get().await?;
            output.print(|| status_text(&view), || shown::cluster(&view))?;
            if check && outage(&view).is_some() {
                return Ok(Code::Unavailable.into());
            }
        }
        Command::Update(args) => {
            let member = cluster.add(AddMemberRequest { existing: true, ..args.into_request() }).await?;
            output.print(
                || format!("node {} is at {} from now on", member.id, member.peer_address),
                || json!({ "updated": shown::member(&member) }),
            )?;
        }
        Command::Add(args) => {
            let id = args.id;
            let member = cluster.add(args.into_request()).await?;
            output.print(
                || format!("added node {id}; it votes once it has caught up: see `tollgate cluster status`"),
                || json!({ "added": shown::member(&member) }),
            )?;
        }
        Command::Remove { id } => {
            cluster.remove(id).await?;
            output.print(|| format!("removed node {id}"), || json!({ "removed": id }))?;
        }
        Command::Open => {
            cluster.open().await?;
            output.print(
                || {
                    "the cluster no longer requires tokens; a proxy that does continues until its restart"
                        .to_owned()
                },
                || json!({ "requires_tokens": false }),
            )?;
        }
        Command::Transfer { to } => {
            let leader = cluster.transfer(to).await?;
            output.print(|| format!("node {leader} leads"), || json!({ "leader_id": leader }))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The id of the leader, if the node that responded knows one.
pub(crate) fn leader_of(view: &GetClusterResponse) -> Option<u64> {
    Some(view.leader_id).filter(|id| *id != 0)
}

fn status_text(view: &GetClusterResponse) -> String {
    let leader = match leader_of(view) {
        None => "no leader is known".to_owned(),
        Some(id) => format!("node {id} leads"),
    };
    let warnings: String = warnings(view).iter().map(|warning| format!("\n\n{warning}")).collect();
    // The founding tells apart clusters that were created under the same name.
    let founding =
        if view.founding.is_empty() { String::new() } else { format!(", founding {}", view.founding) };
    let tokens = if view.requires_tokens { ", tokens required" } else { "" };
    format!(
        "cluster {}: {leader}, term {}, commit {}, rules {}{founding}{tokens}\nnode {} answers: applied {}, state {}, cluster time {}\n\n{}{warnings}",
        view.cluster,
        view.term,
        view.commit_index,
        log_version_text(view.rules),
        view.answered_by,
        view.applied_index,
        view.state_hash,
        duration::wire(view.cluster_time),
        members_table(view),
    )
}

fn members_table(view: &GetClusterResponse) -> String {
    let mut rows = Vec::new();
    for member in &view.members {
        rows.push([
            member.id.to_string(),
            if member.leader { "leader".to_owned() } else { role(member).to_owned() },
            if member.reachable { "yes" } else { "no" }.to_owned(),
            member.matched_index.to_string(),
            member.client_address.clone(),
            member.peer_address.clone(),
            member.http_address.clone(),
            member.version.clone(),
            log_version_text(member.rules),
            if member.reachable && leader_of(view).is_none() {
                "no leader".to_owned()
            } else {
                health(member)
            },
        ]);
    }
    let headings = [
        "NODE",
        "ROLE",
        "REACHABLE",
        "MATCH INDEX",
        "CLIENTS",
        "PEERS",
        "HTTP",
        "VERSION",
        "RULES",
        "HEALTH",
    ];
    table(headings, &rows)
}

/// Formats a log version, which the API calls `rules`. 0 means that the node has not reported it.
fn log_version_text(rules: u32) -> String {
    if rules == 0 { "-".to_owned() } else { rules.to_string() }
}
