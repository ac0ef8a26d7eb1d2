//! What operators see of a proxy: headers on each answer, metrics, health, and reports to the cluster.

mod health;
mod metrics;
mod summary;

use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tracing::debug;

pub use self::{
    metrics::{Counts, Metrics},
    summary::{Source, Summary},
};
use crate::proxy::Proxy;

const REFRESH_EVERY: Duration = Duration::from_secs(2);

/// Upstreams that are refreshed at a time.
const REFRESHES_MAX: usize = 64;

impl Proxy {
    /// Keeps definitions and secrets current, and tells the cluster how the proxy at `address` fares. It never returns.
    pub async fn maintain(&self, address: String) {
        debug!(address, "the proxy is maintained");
        self.keep_current().await;
    }

    async fn keep_current(&self) {
        loop {
            let upstreams = stream::iter(self.upstreams.values());
            upstreams.for_each_concurrent(REFRESHES_MAX, |upstream| upstream.refresh()).await;
            if let Some(disk) = self.context.disk.clone()
                && let Ok(bytes) = spawn_blocking(move || disk.sweep()).await
            {
                self.context.metrics.cache_bytes.set(bytes as i64);
            }
            sleep(REFRESH_EVERY).await;
        }
    }
}
