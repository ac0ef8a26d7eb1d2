//! The welcome text of `tollgate dev`: the nodes' addresses, and example commands to try.

use std::collections::BTreeMap;

use tollgate_client::{AUTHORITIES_VARIABLE, NODES_VARIABLE};
use tollgate_replica::members::NodeId;

use super::{Layout, node::program};
use crate::{table, up::DEFAULT_PORT};

/// `resources_text` describes the resources and the proxy. The examples use `own_resource`, or else the
/// samples.
pub fn welcome(
    layout: &Layout,
    pids: &BTreeMap<NodeId, u32>,
    leader: NodeId,
    resources_text: &str,
    own_resource: Option<&str>,
) -> String {
    let mut rows = Vec::new();
    for (&id, pid) in pids {
        rows.push([
            id.to_string(),
            pid.to_string(),
            layout.client_address(id),
            format!("http://{}/metrics", layout.http_address(id)),
            layout.log(id).display().to_string(),
            if id == leader { "leader" } else { "" }.to_owned(),
        ]);
    }
    let nodes = table(["NODE", "PROCESS", "CLIENTS", "METRICS", "LOG", ""], &rows);
    let pid = pids.get(&leader).map_or_else(|| "PID".to_owned(), u32::to_string);
    let scheme = if layout.tls { "https" } else { "http" };
    format!(
        "{nodes}\n\nDashboard: {scheme}://{}/\n{resources_text}\n\nTry in another terminal:\n{}\n\n\
         Ctrl-C stops the cluster; its data stays.",
        layout.client_address(1),
        example_commands(layout, &pid, own_resource),
    )
}

fn example_commands(layout: &Layout, leader_pid: &str, own_resource: Option<&str>) -> String {
    let program = program();
    let mut lines = Vec::new();
    if layout.tls {
        let nodes: Vec<_> = layout.ids().map(|id| format!("https://{}", layout.client_address(id))).collect();
        lines.push(format!("export {NODES_VARIABLE}={}", nodes.join(",")));
        lines.push(format!("export {AUTHORITIES_VARIABLE}={}", layout.authority().display()));
    } else if layout.base_port != DEFAULT_PORT {
        let nodes: Vec<_> = layout.ids().map(|id| layout.client_address(id)).collect();
        lines.push(format!("export {NODES_VARIABLE}={}", nodes.join(",")));
    }
    let grpcurl_tls_flag = if layout.tls {
        format!("-cacert {}", layout.authority().display())
    } else {
        "-plaintext".to_owned()
    };
    let resource = own_resource.unwrap_or("salesforce/acme");
    let search_resource = own_resource.unwrap_or("hubspot/acme");
    lines.extend([
        format!("{program} acquire {resource} --consumer crm-sync"),
        format!("{program} acquire {search_resource} --operation search -- echo 'a call with a permit'"),
        format!("{program} resource usage {resource}"),
        format!("kill -9 {leader_pid}   # the leader: every permit survives"),
        format!("{program} cluster status"),
        format!(
            "grpcurl {grpcurl_tls_flag} -d '{{\"resource\": \"{search_resource}\"}}' {} tollgate.v1.PermitService/AcquirePermit",
            layout.client_address(1),
        ),
    ]);
    lines.into_iter().map(|line| format!("  {line}")).collect::<Vec<_>>().join("\n")
}
