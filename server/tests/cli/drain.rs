//! What a node does between SIGTERM and its end.

use std::{
    io::{Read, Write},
    net::TcpStream,
    process::{Command, Stdio},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;

use crate::{
    cluster::{Cluster, eventually, free_base_port, tollgate},
    members::Running,
};

/// A node that drains for this long, and its addresses for clients, peers and probes.
fn node(directory: &TempDir, drain: &str) -> (Command, [String; 3]) {
    let base_port = free_base_port();
    let [client, peer, http] = [0, 1, 2].map(|offset| format!("127.0.0.1:{}", base_port + offset));
    let mut node = tollgate();
    node.args(["server", "--node-id", "4", "--cluster", "dev", "--drain", drain, "--data-dir"])
        .arg(directory.path());
    node.args(["--listen-client", &client, "--listen-peer", &peer, "--listen-http", &http])
        .stderr(Stdio::null());
    (node, [client, peer, http])
}

/// The response to a GET; empty if the port is closed.
fn get(address: &str, path: &str) -> String {
    let mut response = String::new();
    if let Ok(mut connection) = TcpStream::connect(address) {
        write!(connection, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").unwrap();
        connection.read_to_string(&mut response).unwrap();
    }
    response
}

fn terminate(node: &Running) {
    kill(Pid::from_raw(node.0.id().try_into().unwrap()), Signal::SIGTERM).unwrap();
}

fn expect_end(mut node: Running) {
    eventually("the node ends", || node.0.try_wait().unwrap().is_some());
    assert!(node.0.wait().unwrap().success());
}

#[test]
fn a_draining_leader_is_not_ready_hands_over_and_serves_until_a_second_signal() {
    let (cluster, directory) = (Cluster::start(), TempDir::new().unwrap());
    let (mut node, [client, peer, http]) = node(&directory, "5m");
    let node = Running(node.arg("--join").spawn().unwrap());
    cluster.tollgate(&["cluster", "add", "4", "--peer", &peer, "--client", &client]).expect(0, "added");
    eventually("it leads", || cluster.tollgate(&["cluster", "transfer", "4"]).code == Some(0));
    eventually("it is ready", || get(&http, "/readyz").starts_with("HTTP/1.1 200"));

    terminate(&node);
    eventually("it is not ready", || get(&http, "/readyz").contains("shutting down"));
    eventually("another node leads", || {
        let status = cluster.tollgate(&["cluster", "status", "--output", "json"]).json();
        (1..=3).contains(&status["leader_id"].as_u64().unwrap())
    });
    assert!(get(&http, "/readyz").starts_with("HTTP/1.1 503"));
    assert!(get(&client, "/v1/resources").contains("salesforce/acme"));
    cluster.tollgate(&["acquire", "salesforce/acme", "--wait", "20s", "--nodes", &client]).expect(0, "");

    terminate(&node);
    expect_end(node);
}

#[test]
fn a_drain_ends_by_itself() {
    let directory = TempDir::new().unwrap();
    let (mut node, [client, peer, http]) = node(&directory, "100ms");
    let node =
        Running(node.args(["--member", &format!("id=4,peer={peer},client={client}")]).spawn().unwrap());
    eventually("it serves", || get(&http, "/livez").starts_with("HTTP/1.1 200"));
    terminate(&node);
    expect_end(node);
}
