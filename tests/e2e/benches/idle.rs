//! Measures an idle cluster of real processes: CPU use, memory for 10,000 idle connections, and restart time.
//!
//! Prints table rows with the targets of `docs/reference/performance.md`.

use std::time::Duration;

use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tollgate_client::{
    BATCH_MAX,
    v1::{
        AcquirePermitRequest, AcquirePermitResult, AcquirePermitsRequest, GetClusterRequest,
        acquire_permit_response::Decision, acquire_permit_result,
        cluster_service_client::ClusterServiceClient, permit_service_client::PermitServiceClient,
    },
};
use tollgate_e2e::http;
use tollgate_harness::{Processes, WAIT_TIMEOUT, samples::unlimited_resource};
use tonic::transport::{Channel, Endpoint};

const RESOURCE: &str = "vendor/idle";
const NODES: [u64; 3] = [1, 2, 3];

/// Longer than the keep-alive interval, so that its cost is included.
const IDLE_TIME: Duration = Duration::from_secs(25);
/// The time for start-up work to finish.
const WARM_UP: Duration = Duration::from_secs(5);
/// The target for each node's CPU use, in percent of a core.
const CPU_PERCENT_MAX: f64 = 1.0;

const CONNECTIONS: usize = 10_000;
const CONCURRENT_CONNECTS: usize = 100;
/// The target for a node's resident memory with all connections open.
const RESIDENT_MAX_KIB: u64 = 300 * 1024;

/// Permits that were granted before a restart, in thousands.
const GRANTED_THOUSANDS: [usize; 4] = [0, 50, 100, 200];
/// The number of restarts, of which the median is reported.
const RESTARTS: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[tokio::main(worker_threads = 2)]
async fn main() {
    println!("| case | measured | target | |\n|---|---|---|---|");
    let processes = Processes::start().await;
    measure_idle_cpu(&processes).await;
    let no_suffix = "";
    measure_idle_connections(&processes, no_suffix).await;
    drop(processes);

    let without_huge_pages = Processes::start_with(&["--huge-pages=false"]).await;
    measure_idle_connections(&without_huge_pages, ", without huge pages").await;
    drop(without_huge_pages);

    // The first cluster keeps its whole log. The second compacts almost all of it.
    measure_restarts("64 MiB", &["--snapshot-log", "64MiB"]).await;
    measure_restarts("1 MiB", &["--snapshot-log", "1MiB"]).await;
}

/// Measures each node's CPU time without any requests.
async fn measure_idle_cpu(processes: &Processes) {
    sleep(WARM_UP).await;
    let before = NODES.map(|id| processes.process(id).processor_time());
    let began = Instant::now();
    sleep(IDLE_TIME).await;
    let elapsed = began.elapsed();
    let percent = |id: u64| {
        let spent = processes.process(id).processor_time() - before[id as usize - 1];
        100.0 * spent.as_secs_f64() / elapsed.as_secs_f64()
    };
    let [first, second, third] = NODES.map(percent);
    print_row(
        "idle cluster, processors",
        &format!("{first:.2}, {second:.2} and {third:.2} % of a core"),
        "≤ 1 % of a core a node",
        verdict([first, second, third].iter().all(|percent| *percent <= CPU_PERCENT_MAX)),
    );
}

/// Measures a node's memory with many connections that each made one call. Reports the higher of two
/// readings, before and after idling.
async fn measure_idle_connections(processes: &Processes, case_suffix: &str) {
    let leader = processes.leader().await;
    let before = processes.process(leader).resident_kib();
    let open = connect(&processes.client_address(leader)).await;
    let at_first = processes.process(leader).resident_kib();
    sleep(IDLE_TIME).await;
    let resident = processes.process(leader).resident_kib().max(at_first);
    let grown = resident.saturating_sub(before);
    print_row(
        &format!("{} idle connections to one node, memory{case_suffix}", open.len()),
        &format!(
            "{} MiB resident, {} MiB of it for them: {:.1} KiB each",
            resident / 1024,
            grown / 1024,
            grown as f64 / open.len() as f64
        ),
        "≤ 300 MiB",
        verdict(resident <= RESIDENT_MAX_KIB),
    );
}

async fn connect(address: &str) -> Vec<ClusterServiceClient<Channel>> {
    let endpoint = endpoint(address);
    let mut connecting = JoinSet::new();
    let mut open = Vec::new();
    for number in 0..CONNECTIONS {
        let endpoint = endpoint.clone();
        connecting.spawn(async move {
            let channel = endpoint.connect().await.expect("the node accepts connections");
            let mut cluster = ClusterServiceClient::new(channel);
            cluster.get_cluster(GetClusterRequest {}).await.expect("the node responds");
            cluster
        });
        if number >= CONCURRENT_CONNECTS {
            open.push(
                connecting
                    .join_next()
                    .await
                    .expect("a connection is pending")
                    .expect("the task does not panic"),
            );
        }
    }
    open.extend(connecting.join_all().await);
    open
}

/// Measures a follower's restart time as the log grows. It should depend only on the entries since the last
/// snapshot.
async fn measure_restarts(snapshot_log: &str, flags: &'static [&'static str]) {
    let mut processes = Processes::start_with(flags).await;
    processes
        .client()
        .resources()
        .create(unlimited_resource(RESOURCE))
        .await
        .expect("the resource is created");
    let mut granted_thousands = 0;
    for thousands in GRANTED_THOUSANDS {
        while granted_thousands < thousands {
            timeout(WAIT_TIMEOUT, grant_a_thousand(&processes)).await.expect("a leader decides in time");
            granted_thousands += 1;
        }

        let mut times = Vec::new();
        let mut since_snapshot = 0;
        for _ in 0..RESTARTS {
            let (time, entries) = restart_follower(&mut processes).await;
            times.push(time);
            since_snapshot = since_snapshot.max(entries);
        }
        times.sort_unstable();
        let permits = if thousands == 0 { "no".to_owned() } else { format!("{thousands},000") };
        print_row(
            &format!("restart after {permits} permits, a snapshot for each {snapshot_log} of log"),
            &format!(
                "{} ms ({} to {}), with {since_snapshot} entries since the last snapshot at most",
                times[RESTARTS / 2].as_millis(),
                times[0].as_millis(),
                times[RESTARTS - 1].as_millis(),
            ),
            "grows with the log since the last snapshot alone",
            "compare",
        );
    }
}

/// Grants permits without request ids, so that the log grows but the state does not.
async fn grant_a_thousand(processes: &Processes) {
    loop {
        let leader = endpoint(&processes.client_address(processes.leader().await)).connect().await;
        let mut leader = PermitServiceClient::new(leader.expect("the node accepts connections"));
        let request = AcquirePermitRequest { resource: RESOURCE.into(), ..AcquirePermitRequest::default() };
        let batch = AcquirePermitsRequest { requests: vec![request; BATCH_MAX] };
        // Retry a failed batch, for example after a change of leader.
        if let Ok(answers) = leader.acquire_permits(batch).await
            && answers.get_ref().results.iter().all(is_granted)
        {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_granted(result: &AcquirePermitResult) -> bool {
    let Some(acquire_permit_result::Result::Response(response)) = &result.result else { return false };
    matches!(response.decision, Some(Decision::Granted(_)))
}

/// Kills and restarts a follower. Returns its time to catch up, and the number of entries since its last
/// snapshot.
async fn restart_follower(processes: &mut Processes) -> (Duration, u64) {
    let leader = processes.leader().await;
    let committed = processes.client().cluster().get().await.expect("the cluster responds").commit_index;
    let node = NODES.into_iter().find(|id| *id != leader).expect("the cluster has a follower");
    let endpoint = endpoint(&processes.client_address(node));
    processes.kill(node);
    let began = Instant::now();
    processes.restart(node);
    timeout(WAIT_TIMEOUT, wait_until_applied(&endpoint, committed)).await.expect("the follower catches up");
    let time = began.elapsed();
    (time, committed.saturating_sub(snapshot_index(&processes.http_address(node)).await))
}

/// Waits until the node knows a leader (a `leader_id` of 0 means none), and has applied the entry `committed`.
async fn wait_until_applied(node: &Endpoint, committed: u64) {
    loop {
        if let Ok(channel) = node.connect().await
            && let Ok(cluster) = ClusterServiceClient::new(channel).get_cluster(GetClusterRequest {}).await
            && cluster.get_ref().leader_id != 0
            && cluster.get_ref().applied_index >= committed
        {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads the index of the node's last snapshot from its metrics. It is 0 without a snapshot.
async fn snapshot_index(http_address: &str) -> u64 {
    let metrics = http::get(http_address, "/metrics").await.expect("the node responds");
    let index = metrics.lines().find_map(|line| line.strip_prefix("tollgate_snapshot_index "));
    index.and_then(|index| index.trim().parse().ok()).expect("the metrics include the snapshot index")
}

fn endpoint(address: &str) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}")).expect("the address is valid")
}

fn print_row(case: &str, measured: &str, target: &str, verdict: &str) {
    println!("| {case} | {measured} | {target} | {verdict} |");
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}
