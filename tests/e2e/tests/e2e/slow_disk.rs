//! Tests a cluster of real processes in which only the leader has a slow disk.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tollgate_harness::samples::unlimited_resource;
use tollgate_harness::{Processes, WAIT_TIMEOUT};

#[tokio::test]
async fn a_leader_with_a_hung_disk_transfers_leadership_and_logs_the_reason() {
    let nodes = Processes::start_with_slow_sync().await;
    let client = nodes.client();
    client.resources().create(unlimited_resource("vendor")).await.expect("the resource is created");
    let old_leader = nodes.leader().await;

    // The delay exceeds the test's timeout, so only another leader can grant the permit.
    nodes.delay_syncs(old_leader, 2 * WAIT_TIMEOUT + Duration::from_secs(60));
    let granted = timeout(WAIT_TIMEOUT, async { client.acquire("vendor").await }).await;
    let _permit = granted.expect("a reply without the slow disk").expect("a permit");

    assert_ne!(nodes.leader().await, old_leader);
    let logged = async {
        while !nodes.log(old_leader).contains("leadership is handed over, because the disk is slow") {
            sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(timeout(WAIT_TIMEOUT, logged).await.is_ok(), "{}", nodes.log(old_leader));
}
