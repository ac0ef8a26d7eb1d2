//! Runs the fleet of workers without and then with Tollgate.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tollgate_client::{Client, v1::Resource};
use tollgate_mock_vendor::{MockVendor, Outage};

use crate::{
    error::Error,
    figures::{Comparison, Figures},
    scenario::{Scenario, Vendor},
    worker::Strategy,
    worker_group::{WorkerGroup, WorkerGroupConfig},
};

/// The settings of a demo.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Which vendor to imitate.
    pub vendor: Vendor,
    /// Workers of the fleet.
    pub workers: u32,
    /// How long each run takes.
    pub length: Duration,
}

/// The name of the resource that the demo creates.
const RESOURCE: &str = "vendor/demo";

/// The interval between progress reports.
const REPORT_EVERY: Duration = Duration::from_millis(250);

/// Runs the fleet on a cluster that nobody else uses. Reports progress to `on_progress` several times a
/// second.
///
/// # Errors
/// Fails if the resource or the mock vendor cannot be set up, or if a worker stops with an error.
pub async fn compare(
    client: &Client,
    plan: Plan,
    mut on_progress: impl FnMut(&Comparison),
) -> Result<Comparison, Error> {
    let scenario = Scenario::compressed(plan.vendor);
    let resource =
        Resource { circuit_breaker: Some(scenario.circuit_breaker()), ..scenario.resource(RESOURCE) };
    client.resources().create(resource).await?;
    let mut comparison = Comparison::default();
    run(plan, scenario, Strategy::Naive, |figures| {
        comparison.naive = Some(figures);
        on_progress(&comparison);
    })
    .await?;
    let consumer = "demo".to_owned();
    let strategy = Strategy::Tollgate { client: client.clone(), resource: RESOURCE.to_owned(), consumer };
    run(plan, scenario, strategy, |figures| {
        comparison.tollgate = Some(figures);
        on_progress(&comparison);
    })
    .await?;
    Ok(comparison)
}

/// Runs the fleet once against a new mock vendor. Halfway through, the vendor fails for a tenth of the run.
async fn run(
    plan: Plan,
    scenario: Scenario,
    strategy: Strategy,
    mut on_progress: impl FnMut(Figures),
) -> Result<(), Error> {
    let vendor = MockVendor::start(scenario.profile()).await?;
    let url = vendor.url();
    let config =
        WorkerGroupConfig { strategy, scenario, url, workers: 0..plan.workers, fleet_size: plan.workers };
    let worker_group = WorkerGroup::start(&config);
    let began = Instant::now();
    let mut is_outage_pending = true;
    while began.elapsed() < plan.length {
        sleep(REPORT_EVERY).await;
        if is_outage_pending && began.elapsed() >= plan.length / 2 {
            is_outage_pending = false;
            vendor.fail_for(Outage::Failing, plan.length / 10);
        }
        let worker_counts = worker_group.worker_counts();
        if let Some(problem) = worker_counts.problems.first() {
            return Err(Error::Worker(problem.clone()));
        }
        on_progress(Figures::of(&vendor, &worker_counts, config.ramp()));
    }
    let figures = Figures::of(&vendor, &worker_group.worker_counts(), config.ramp());
    worker_group.stop().await;
    on_progress(figures);
    Ok(())
}
