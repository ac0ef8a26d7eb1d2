//! Operator actions under load: membership changes, leadership transfers and redefinitions.

use rand::RngExt;
use tokio::time::Instant;
use tollgate_client::v1::TokenBucket;

use super::context::{FaultContext, FaultOutcome};
use crate::torture::{
    cluster::{Node, WAIT_TIMEOUT},
    host::HOSTS,
    workload::{self, REDEFINED_BUCKET},
};

/// Adds a fourth member, sometimes makes it the leader, and removes it again.
pub async fn add_and_remove(context: &mut FaultContext<'_>) -> Result<FaultOutcome, String> {
    // The initial nodes leave the last host free.
    let spare_host = HOSTS - 1;
    let id = context.cluster.join(spare_host).await?;
    context.cluster.wait_until_healthy().await?;
    if context.rng.random_bool(0.5) {
        // The transfer may fail while another change is in progress.
        let _ = context.cluster.client.cluster().transfer(id).await;
    }
    context.sleep_secs(0.5..2.0).await;
    let removed = context.cluster.remove(id).await?;
    wait_for_exit(id, removed).await
}

/// Removes a follower, and starts a new member with the same addresses.
pub async fn replace(context: &mut FaultContext<'_>) -> Result<FaultOutcome, String> {
    let id = context.cluster.follower().await?;
    let removed = context.cluster.remove(id).await?;
    let host = removed.host;
    wait_for_exit(id, removed).await?;
    context.cluster.join(host).await?;
    Ok(FaultOutcome::Completed)
}

/// Checks that a removed node exits by itself.
async fn wait_for_exit(id: u64, removed: Node) -> Result<FaultOutcome, String> {
    let mut process = removed.process.ok_or("the removed node has no process")?;
    match process.ends_within(WAIT_TIMEOUT).await {
        Some(_) => Ok(FaultOutcome::Completed),
        None => Err(format!("node {id} was removed {WAIT_TIMEOUT:?} ago, and still runs")),
    }
}

pub async fn transfer(context: &mut FaultContext<'_>) -> Result<FaultOutcome, String> {
    let began = Instant::now();
    loop {
        let to = context.cluster.follower().await?;
        match context.cluster.client.cluster().transfer(to).await {
            Ok(leader) if leader == to => break,
            // The transfer times out or is refused if the target has not caught up. Retry it.
            Err(error)
                if (error.is_temporary() || error.reason().as_deref() == Some("CANNOT_TAKE_OVER"))
                    && began.elapsed() < WAIT_TIMEOUT =>
            {
                context.sleep_secs(0.05..0.1).await;
            }
            other => return Err(format!("the transfer to node {to} failed: {other:?}")),
        }
    }
    context.sleep_secs(0.1..0.5).await;
    Ok(FaultOutcome::Completed)
}

/// Gives a resource a random token bucket for a while, and then restores the original bucket.
pub async fn redefine(context: &mut FaultContext<'_>) -> Result<FaultOutcome, String> {
    let random_bucket = TokenBucket {
        capacity: context.rng.random_range(20..200),
        refill_amount: context.rng.random_range(100..500),
        ..workload::ample_bucket()
    };
    for bucket in [random_bucket, workload::ample_bucket()] {
        let current = context
            .cluster
            .client
            .resources()
            .get(REDEFINED_BUCKET)
            .await
            .map_err(|error| error.to_string())?;
        // On a slow machine, the outcome may stay unknown. That is no failure: the next update reads the
        // definition again.
        context.operator.update(workload::with_bucket(current, bucket)).await;
        context.sleep_secs(0.5..2.0).await;
    }
    Ok(FaultOutcome::Completed)
}
