//! A node of `tollgate init`: its addresses, the names in its certificate, and its configuration.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    str::FromStr,
};

use tollgate_net::address;
use tollgate_replica::storage::data_dir::ADMINISTRATOR_TOKEN;
use tollgate_server::config::PEERS_MAX;

use crate::{cert, up::DEFAULT_PORT};

/// Where a node finds its files on a machine of its own. The systemd unit and the image look there too.
pub const CONFIG_DIR: &str = "/etc/tollgate";
pub const CONFIG_FILE: &str = "tollgate.toml";
const DATA_DIR: &str = "/var/lib/tollgate";

/// A node takes its client port and the next two: for its peers, and for monitoring.
const PORT_COUNT: u16 = 3;

#[derive(Clone, Debug)]
pub struct Node {
    /// A DNS name in lower case, or an IP address. An IPv6 address is in brackets.
    host: String,
    client_port: u16,
}

impl FromStr for Node {
    type Err = String;

    fn from_str(text: &str) -> Result<Node, String> {
        let text = match text.parse::<Ipv6Addr>() {
            Ok(ip) => format!("[{ip}]"),
            Err(_) => text.trim().to_lowercase(),
        };
        let (host, client_port) = match text.rsplit_once(':') {
            Some((host, port)) if !text.ends_with(']') => (host, port.parse().ok()),
            _ => (text.as_str(), Some(DEFAULT_PORT)),
        };
        let is_host = address::check(&format!("{host}:1")).is_ok() && cert::host(host).is_ok();
        if !is_host || text.contains('/') {
            return Err(
                "must be the DNS name or IP address by which others reach a node, such as node1.example"
                    .to_owned(),
            );
        }
        let port_max = u16::MAX - (PORT_COUNT - 1);
        match client_port {
            Some(client_port) if (1..=port_max).contains(&client_port) => {
                Ok(Node { host: host.to_owned(), client_port })
            }
            _ => Err(format!("the port must be 1 to {port_max}")),
        }
    }
}

/// Checks that the nodes can form one cluster.
pub fn check_all(nodes: &[Node]) -> Result<(), String> {
    if nodes.len() > PEERS_MAX {
        return Err(format!("name at most {PEERS_MAX} nodes, not {}", nodes.len()));
    }
    for (index, node) in nodes.iter().enumerate() {
        for earlier in &nodes[..index] {
            check_pair(earlier, node)?;
        }
    }
    Ok(())
}

fn check_pair(first: &Node, second: &Node) -> Result<(), String> {
    let both = format!("{} and {}", first.directory_name(), second.directory_name());
    match (first.is_on_loopback(), second.is_on_loopback()) {
        (true, true) => {
            let share_a_port = first.client_port.abs_diff(second.client_port) < PORT_COUNT;
            if share_a_port && first.listen_ip() == second.listen_ip() {
                return Err(format!(
                    "{both} would use the same ports: each node takes three, as in localhost:7600 localhost:7610"
                ));
            }
        }
        (false, false) => {
            if first.host == second.host {
                return Err(format!(
                    "{both} are the same machine: each node needs its own, unless all are on loopback"
                ));
            }
        }
        _ => return Err(format!("{both} cannot reach each other: only one of them is on loopback")),
    }
    Ok(())
}

impl Node {
    pub fn is_on_loopback(&self) -> bool {
        address::is_loopback(&self.peer_address())
    }

    pub fn url(&self) -> String {
        format!("https://{}:{}", self.host, self.client_port)
    }

    /// The name has no colon, which `scp` and Docker would take for a separator.
    pub fn directory_name(&self) -> String {
        let host = self.bare_host().replace(':', "_");
        if self.client_port == DEFAULT_PORT { host } else { format!("{host}-{}", self.client_port) }
    }

    /// The names in the node's certificate. Those of loopback serve commands on the node's own machine.
    pub fn certificate_names(&self, further_hosts: &[String]) -> Vec<String> {
        let mut names = vec![self.bare_host().to_owned(), "localhost".to_owned(), "127.0.0.1".to_owned()];
        names.extend_from_slice(further_hosts);
        names.sort();
        names.dedup();
        names
    }

    /// The text of the node's configuration. A node on loopback runs on this machine, so it keeps its files
    /// and its data in `directory`.
    pub fn config(
        &self,
        nodes: &[Node],
        cluster: &str,
        further_hosts: &[String],
        directory: &Path,
    ) -> String {
        let (files, data_dir) = if self.is_on_loopback() {
            (directory, directory.join("data"))
        } else {
            (Path::new(CONFIG_DIR), DATA_DIR.into())
        };
        let path = |path: &Path| toml::Value::from(path.to_string_lossy().as_ref());
        let data_dir = path(&data_dir);
        let [certificate, key, authorities, token] =
            ["node.pem", "node.key", "ca.pem", ADMINISTRATOR_TOKEN].map(|name| path(&files.join(name)));
        let [client, peer, http] =
            [0, 1, 2].map(|offset| SocketAddr::new(self.listen_ip(), self.client_port + offset));
        let peers = toml::Value::from(nodes.iter().map(Node::peer_address).collect::<Vec<_>>());
        // This leaves out wildcards and IPv6 addresses, which the setting does not take.
        let allowed_hosts: Vec<_> =
            further_hosts.iter().filter_map(|host| address::allowed_host(host).ok()).collect();
        let allowed_hosts = toml::Value::from(allowed_hosts);
        let host = &self.host;
        format!(
            r#"# Written by `tollgate init`. `tollgate server --help` lists all settings.

[node]
advertise = "{host}"
data_dir = {data_dir}

[cluster]
name = "{cluster}"
peers = {peers}

[listen]
client = "{client}"
peer = "{peer}"
http = "{http}"
allowed_hosts = {allowed_hosts}

[access]
require_tokens = true
administrator_token_file = {token}

[tls.client]
certificate = {certificate}
key = {key}

[tls.peer]
certificate = {certificate}
key = {key}
authorities = {authorities}

# Health checks may use plain text. Metrics need a token, so scrape them over TLS.
[tls.http]
certificate = {certificate}
key = {key}
plaintext = true
"#
        )
    }

    pub fn peer_address(&self) -> String {
        format!("{}:{}", self.host, self.client_port + 1)
    }

    fn bare_host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    /// Beyond loopback, the node listens on all addresses, because its own may be translated.
    fn listen_ip(&self) -> IpAddr {
        if !self.is_on_loopback() {
            return Ipv6Addr::UNSPECIFIED.into();
        }
        // The only name on loopback is `localhost`.
        self.bare_host().parse().unwrap_or(Ipv4Addr::LOCALHOST.into())
    }
}
