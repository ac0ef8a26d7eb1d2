//! The addresses of a node, and the arguments that start it there.

use std::{ffi::OsString, path::Path};

use crate::free_port;

/// Where a node listens.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// For clients.
    pub client: String,
    /// For the other nodes.
    pub peer: String,
    /// For metrics and health checks.
    pub http: String,
}

impl Addresses {
    /// Three free ports on loopback.
    pub fn free() -> Addresses {
        Addresses::of([free_port(), free_port(), free_port()])
    }

    /// Three ports in a row on loopback.
    pub fn from_port(first: u16) -> Addresses {
        Addresses::of([first, first + 1, first + 2])
    }

    fn of(ports: [u16; 3]) -> Addresses {
        let [client, peer, http] = ports.map(|port| format!("127.0.0.1:{port}"));
        Addresses { client, peer, http }
    }

    /// The arguments of `tollgate` that run the node `id` here. The caller adds the members, or `--join`.
    pub fn server_args(&self, id: u64, data_dir: &Path) -> Vec<OsString> {
        vec![
            "server".into(),
            format!("--node-id={id}").into(),
            format!("--listen-client={}", self.client).into(),
            format!("--listen-peer={}", self.peer).into(),
            format!("--listen-http={}", self.http).into(),
            "--data-dir".into(),
            data_dir.into(),
        ]
    }

    /// The flag that names the node `id` at these addresses as a founding member.
    pub fn member_flag(&self, id: u64) -> String {
        format!("--member=id={id},peer={},client={},http={}", self.peer, self.client, self.http)
    }
}
