//! Tests a cluster of real processes in which disks hang or fail.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tollgate_client::{
    Client, Error,
    v1::{ExportBackupRequest, Permission, Token},
};
use tollgate_harness::samples::unlimited_resource;
use tollgate_harness::{Processes, WAIT_TIMEOUT};
use tonic::Code;

/// Longer than any test.
const FOR_EVER: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn a_leader_with_a_hung_disk_transfers_leadership_and_logs_the_reason() {
    let nodes = Processes::start_with_slow_sync(&[]).await;
    let client = nodes.client();
    client.resources().create(unlimited_resource("vendor")).await.expect("the resource is created");
    let old_leader = nodes.leader().await;

    // The delay exceeds the test's timeout, so only another leader can grant the permit.
    nodes.delay_syncs(old_leader, FOR_EVER);
    let granted = timeout(WAIT_TIMEOUT, async { client.acquire("vendor").await }).await;
    let _permit = granted.expect("a reply without the slow disk").expect("a permit");

    assert_ne!(nodes.leader().await, old_leader);
    wait_for_log(&nodes, old_leader, "leadership is handed over, because the disk is slow").await;
}

#[tokio::test]
async fn a_failed_fsync_stops_the_node_with_its_file_and_cause_and_a_restart_recovers_it() {
    let mut nodes = Processes::start_with_slow_sync(&[]).await;
    let leader = nodes.leader().await;
    let failing = leader % 3 + 1;
    // A call through the failing node would end with it.
    let client =
        Client::connect([nodes.client_address(leader)]).expect("an address").with_deadline(WAIT_TIMEOUT);
    nodes.fail_syncs(failing);
    client.resources().create(unlimited_resource("vendor")).await.expect("the resource is created");
    wait_for_log(&nodes, failing, ".raftlog cannot be synced: Input/output error").await;
    let exit = async {
        while nodes.is_running(failing) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(WAIT_TIMEOUT, exit).await.expect("the node exits");
    let log = nodes.log(failing);
    assert!(log.trim_end().ends_with("replace the node") && !log.contains("panicked"), "{log}");

    // Only the restarted node can complete the quorum.
    nodes.delay_syncs(failing, Duration::ZERO);
    nodes.restart(failing);
    nodes.kill(failing % 3 + 1);
    let _permit = client.acquire("vendor").await.expect("a permit");
}

/// Waits for a line of the node's metrics, which follow its status at the next tick.
async fn wait_for_metric(nodes: &Processes, id: u64, line: &str) {
    let appears = async {
        while !get(nodes, id, "metrics").await.text().await.expect("the metrics").contains(line) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_TIMEOUT, appears).await.expect(line);
}

#[tokio::test]
async fn a_follower_with_a_very_slow_disk_is_named_under_load_and_stays_ready_but_cannot_take_over() {
    let nodes = Processes::start_with_slow_sync(&[]).await;
    let client = nodes.client();
    client.resources().create(unlimited_resource("vendor")).await.expect("the resource is created");
    let leader = nodes.leader().await;
    let slow = leader % 3 + 1;
    nodes.delay_syncs(slow, Duration::from_secs(3));
    let client =
        Client::connect([nodes.client_address(leader)]).expect("an address").with_deadline(WAIT_TIMEOUT);
    let named = async {
        loop {
            let _permit = client.acquire("vendor").await.expect("a permit");
            let view = client.cluster().get().await.expect("the cluster's status");
            if view.members.iter().all(|member| member.disk_is_slow == (member.id == slow)) {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(WAIT_TIMEOUT, named).await.expect("the slow disk is named");

    assert_eq!(get(&nodes, slow, "readyz").await.status(), 200);
    wait_for_metric(&nodes, leader, &format!("tollgate_member_disk_slow{{member=\"{slow}\"}} 1")).await;
    let refusal = client.cluster().transfer(slow).await.expect_err("the transfer is refused");
    assert!(
        matches!(refusal, Error::Conflict { .. }) && refusal.to_string().contains("its disk"),
        "{refusal}"
    );
}

#[tokio::test]
async fn a_follower_with_a_hung_disk_is_unhealthy_and_accepts_tokens_only_without_a_quorum() {
    // On a busy machine, the default timeout can make the node lose its leader, and so accept tokens.
    let mut nodes = Processes::start_with_slow_sync(&["--election-timeout", "2s"]).await;
    let client = nodes.client();
    let valid = create_administrator(&client, "valid").await;
    let revoked = create_administrator(&client, "revoked").await;
    let leader = nodes.leader().await;
    let hung = leader % 3 + 1;
    // The node learns of both tokens when it looks up the newer one.
    let ask_for_leader = async |nodes: &Processes, token: &str| {
        let url = format!("http://{}/tollgate.v1.ClusterService/GetLeader", nodes.client_address(hung));
        let request = reqwest::Client::new().post(url).header("content-type", "application/json").body("{}");
        request.bearer_auth(token).send().await.expect("a response").status()
    };
    assert_eq!(ask_for_leader(&nodes, &revoked).await, 200);

    nodes.delay_syncs(hung, FOR_EVER);
    let client =
        Client::connect([nodes.client_address(leader)]).expect("an address").with_deadline(WAIT_TIMEOUT);
    client.tokens().revoke("revoked").await.expect("the token is revoked");
    wait_for_log(&nodes, hung, &format!("this node ({hung}) has stalled")).await;
    wait_for_log(&nodes, leader, &format!("node {hung} has stalled")).await;

    let view = client.cluster().get().await.expect("the cluster's status");
    assert!(view.members.iter().all(|member| member.is_stalled == (member.id == hung)), "{view:?}");
    assert_eq!(get(&nodes, hung, "readyz").await.status(), 503);
    assert_eq!(get(&nodes, hung, "livez").await.status(), 200);
    wait_for_metric(&nodes, leader, &format!("tollgate_member_stalled{{member=\"{hung}\"}} 1")).await;
    assert_eq!(ask_for_leader(&nodes, &revoked).await, 503);

    // The revocation is in the node's log, but the node has not applied it.
    (1..=3).filter(|id| *id != hung).for_each(|id| nodes.kill(id));
    let back_up = async |token: &str| {
        let client =
            Client::builder([nodes.client_address(hung)]).token(token).connect().expect("an address");
        client.with_deadline(WAIT_TIMEOUT).cluster().back_up(ExportBackupRequest { no_quorum: true }).await
    };
    let accepts_tokens = async {
        while ask_for_leader(&nodes, &valid).await != 200 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(WAIT_TIMEOUT, accepts_tokens).await.expect("the node notices that its leader is gone");
    back_up(&valid).await.expect("a backup");
    let refused = back_up(&revoked).await;
    assert!(
        matches!(&refused, Err(Error::Other(status)) if status.code() == Code::Unauthenticated),
        "{refused:?}"
    );
}

#[tokio::test]
async fn the_log_blames_the_disks_if_all_of_them_hang() {
    let nodes = Processes::start_with_slow_sync(&[]).await;
    // Two nodes can elect a leader while the third still creates its files. That node would never start.
    for id in 1..=3 {
        wait_until_ready(&nodes, id).await;
    }
    (1..=3).for_each(|id| nodes.delay_syncs(id, FOR_EVER));
    let client = nodes.client();
    tokio::spawn(async move { client.resources().create(unlimited_resource("vendor")).await });
    for id in 1..=3 {
        wait_for_log(&nodes, id, "there is no leader, because the disks").await;
        assert!(!nodes.log(id).contains("quorum"), "{}", nodes.log(id));
    }
}

/// Returns the secret of a new token that administers everything.
async fn create_administrator(client: &Client, name: &str) -> String {
    let permissions = vec![Permission::Administration.into()];
    let token = Token { name: name.into(), resources: vec!["**".into()], permissions, ..Token::default() };
    client.tokens().create(token).await.expect("the token is created")
}

async fn get(nodes: &Processes, id: u64, path: &str) -> reqwest::Response {
    reqwest::get(format!("http://{}/{path}", nodes.http_address(id))).await.expect("a response")
}

async fn wait_until_ready(nodes: &Processes, id: u64) {
    let url = format!("http://{}/readyz", nodes.http_address(id));
    let ready = async {
        while !reqwest::get(&url).await.is_ok_and(|response| response.status() == 200) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(WAIT_TIMEOUT, ready).await.expect("the node becomes ready");
}

async fn wait_for_log(nodes: &Processes, id: u64, text: &str) {
    let logged = async {
        while !nodes.log(id).contains(text) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(timeout(WAIT_TIMEOUT, logged).await.is_ok(), "{}", nodes.log(id));
}
