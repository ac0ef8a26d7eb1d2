//! Measures how fast one thread takes prefetched permits from an in-process cluster. See
//! `docs/reference/performance.md` for the command and the results.

use std::time::Duration;

use tokio::time::Instant;
use tollgate_client::{Client, PrefetchBounds};
use tollgate_harness::Cluster;
use tollgate_harness::samples::unlimited_resource;

const RESOURCE: &str = "vendor/prefetched";
const ROUNDS: usize = 6;
const ROUND: Duration = Duration::from_secs(1);
/// The number of permits between two clock readings.
const PERMITS_PER_CLOCK_READ: u64 = 1_000;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let cluster = Cluster::start(3);
    cluster.leader().await;
    let nodes = [1, 2, 3].map(|id| cluster.client_address(id));
    let client = Client::connect(nodes).expect("the addresses are valid");
    client.resources().create(unlimited_resource(RESOURCE)).await.expect("the resource is created");
    let permits = client.acquire(RESOURCE).prefetch(PrefetchBounds::default()).expect("the bounds are valid");

    let mut millions_per_second = Vec::new();
    for _ in 0..ROUNDS {
        let began = Instant::now();
        let mut taken = 0;
        while began.elapsed() < ROUND {
            for _ in 0..PERMITS_PER_CLOCK_READ {
                let permit = permits.take().await.expect("the permit is granted");
                permit.ensure_usable().expect("the permit has not expired");
            }
            taken += PERMITS_PER_CLOCK_READ;
        }
        millions_per_second.push(taken as f64 / began.elapsed().as_secs_f64() / 1e6);
    }
    millions_per_second.sort_by(f64::total_cmp);
    println!("{millions_per_second:.2?} million permits a second");
}
