//! Runs each scenario with the adapter of each client. `src/lib.rs` says how to choose the clients and the
//! scenarios.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod adapter;
mod cluster;
mod faulty_server;
mod observations;
mod scenario_runner;
mod secured_node;
mod selection;
mod setup;
mod verdicts;

use std::panic::AssertUnwindSafe;

use futures_util::{FutureExt, StreamExt, stream};
use tokio::time::Instant;

use self::{cluster::Cluster, scenario_runner::ScenarioRunner, selection::Case};

/// Scenarios mostly wait, so some run at the same time.
const CONCURRENT_SCENARIOS: usize = 3;

/// Returns whether the client passes.
async fn run_case(cluster: &Cluster, case: &Case) -> bool {
    let Case { name, scenario, .. } = case;
    let start = Instant::now();
    let mut runner = ScenarioRunner::set_up(cluster, case).await;

    // The panic hook has already printed the message of a failed step.
    let completed = AssertUnwindSafe(runner.run_steps(scenario.steps.clone())).catch_unwind().await.is_ok();
    let observations = runner.tear_down().await;
    println!("{name}: {} ({:.1} s)", scenario.claim, start.elapsed().as_secs_f64());
    println!("  {}", observations.summary());
    let mut failures = observations.failures(scenario);
    if !completed {
        failures.push("a step panicked".to_owned());
    }

    let messages_max = if failures.is_empty() { 3 } else { 20 };
    for message in observations.messages().take(messages_max) {
        println!("  | {message}");
    }
    for failure in &failures {
        println!("  FAILED: {failure}");
    }
    failures.is_empty()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_client_passes_the_conformance_scenarios_against_a_real_cluster() {
    let (exclusive, concurrent): (Vec<_>, Vec<_>) =
        selection::cases().into_iter().partition(|case| case.scenario.needs_cluster_alone());
    let cluster = &Cluster::start().await;

    // Run the scenarios that can share the cluster.
    let runs = stream::iter(concurrent).map(async |case| (run_case(cluster, &case).await, case));
    let results: Vec<_> = runs.buffer_unordered(CONCURRENT_SCENARIOS).collect().await;

    // A busy machine can stall nodes for seconds, so a scenario that failed beside others runs again alone.
    let mut sequential = Vec::new();
    for (passed, case) in results {
        if !passed {
            sequential.push(Case { name: format!("{}/again", case.name), ..case });
        }
    }
    sequential.extend(exclusive);

    let mut failed = Vec::new();
    for case in sequential {
        cluster.restart_killed().await;
        if !run_case(cluster, &case).await {
            failed.push(case.name);
        }
    }

    cluster.restart_killed().await;
    // Check that each client retries exactly the vendor responses that `tests/verdicts.toml` says it should.
    if selection::includes_retry_tests() {
        for (index, adapter) in selection::adapters().iter().enumerate() {
            failed.extend(verdicts::run_retry_tests(cluster, adapter, index).await);
        }
    }
    assert!(failed.is_empty(), "these scenarios fail: {failed:?}");
}
