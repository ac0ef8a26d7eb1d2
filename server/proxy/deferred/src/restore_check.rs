//! Notices a store that was restored over its own files, such as from a disk snapshot. It looks like the
//! original, but calls that were sent after the copy are waiting again.
//!
//! The store counts the attempts to send calls, and proxies report that count to the cluster, which remembers
//! the highest count. A store with a lower count is an older copy, and pauses its calls. The cluster knows no
//! higher count if it is new, or was restored together with the store.
//!
//! **Invariant:** after each connection to the database, a proxy compares the counts before it sends a call.
//! While the cluster is down, this blocks only the sending of calls, which could get no permit then anyway.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::{Mutex, watch},
    time::{sleep, timeout},
};
use tollgate_client::v1::ClaimRefreshRequest;
use tollgate_proxy::{Proxy, ProxyError, Reason, toolkit::DECISION_TIME};
use tollgate_store::{AttemptCount, Store};
use tracing::{debug, warn};

use crate::store_error;

/// How often a changed count is reported. After a crash, a copy from within this time can go unnoticed.
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// How long a call that has its permit waits for the comparison.
const WAIT_MAX: Duration = REPORT_EVERY.saturating_add(DECISION_TIME);

/// Compares a store's count of attempts with the cluster's.
pub struct RestoreCheck {
    store: Store,
    /// The [number](Store::connection_number) of the last connection whose database was compared.
    compared_connection: watch::Sender<u64>,
    last_report: Mutex<LastReport>,
    /// Whether the cluster has not responded to the last request.
    awaits_cluster: AtomicBool,
}

#[derive(Default)]
struct LastReport {
    count: Option<AttemptCount>,
    /// Whether the cluster has rejected the report, and the log has said so.
    is_rejected: bool,
}

impl RestoreCheck {
    pub fn new(store: Store) -> RestoreCheck {
        RestoreCheck {
            store,
            compared_connection: watch::Sender::new(0),
            last_report: Mutex::default(),
            awaits_cluster: AtomicBool::new(false),
        }
    }

    /// Waits until the database has been compared. If it is an older copy, its queues are paused by then.
    pub async fn wait(&self) -> Result<(), ProxyError> {
        let mut compared = self.compared_connection.subscribe();
        let is_current = |connection: &u64| *connection == self.store.connection_number();
        if timeout(WAIT_MAX, compared.wait_for(is_current)).await.is_err() {
            return Err(self.obstacle());
        }
        Ok(())
    }

    /// Blames the store or the cluster for a comparison that has not ended.
    fn obstacle(&self) -> ProxyError {
        if let Some(problem) = self.store.problem() {
            store_error(problem)
        } else if self.awaits_cluster.load(Relaxed) {
            let message = "the cluster has not yet confirmed that the store is no restored copy";
            ProxyError::unavailable(Reason::ClusterUnavailable, message)
        } else {
            ProxyError::unavailable(Reason::StoreUnavailable, "the store of deferred calls does not respond")
        }
    }

    /// Compares the database after each new connection, and keeps the cluster's count up to date.
    pub async fn keep_running(&self, proxy: &Proxy) {
        loop {
            self.run(proxy).await;
            sleep(REPORT_EVERY).await;
        }
    }

    /// One round of `keep_running`. The next round repeats any step that has failed.
    pub async fn run(&self, proxy: &Proxy) {
        if let Err(problem) = self.try_run(proxy).await {
            debug!(problem = problem.message, "could not compare the store with the cluster");
        }
    }

    async fn try_run(&self, proxy: &Proxy) -> Result<(), ProxyError> {
        let is_store_open = self.store.id() != 0;
        if !is_store_open {
            return Ok(());
        }
        // The cluster only checks that the proxy's token covers the resource, so any of the proxy's resources
        // will do.
        let resource = proxy.upstreams().iter().next().map(|upstream| upstream.resource().to_owned());
        let Some(resource) = resource else { return Ok(()) };

        let connection = self.store.connection_number();
        let mut last = self.last_report.lock().await;
        if connection == *self.compared_connection.borrow() {
            return self.report(proxy, &resource, &mut last).await;
        }

        last.count = None;
        self.report(proxy, &resource, &mut last).await?;
        // Put the cluster ahead of all existing copies before the first call goes out. Otherwise a crash
        // before the next report would hide that call.
        self.store.raise_attempt_count().await.map_err(store_error)?;
        self.report(proxy, &resource, &mut last).await?;
        self.compared_connection.send_replace(connection);
        // Both have just stored a change.
        proxy.resolve_failures(Reason::StoreUnavailable);
        proxy.resolve_failures(Reason::ClusterUnavailable);
        Ok(())
    }

    /// Reports the store's count if it has changed, and pauses the store if the cluster knows a higher count.
    ///
    /// Like the versions of tenants, the count travels in `ClaimRefresh`, which remembers the highest version
    /// for an id.
    async fn report(&self, proxy: &Proxy, resource: &str, last: &mut LastReport) -> Result<(), ProxyError> {
        let count = self.store.attempt_count().await.map_err(store_error)?;
        if last.count.as_ref() == Some(&count) {
            return Ok(());
        }

        let store_id = self.store.id().to_le_bytes();
        let hash = self.store.key().hash(&[b"attempts", &store_id, count.identity.as_bytes()]);
        let claim = ClaimRefreshRequest {
            resource: resource.to_owned(),
            grant: hash.cast_unsigned(),
            version: count.attempts.cast_unsigned(),
            address: proxy.context.settings.name.clone(),
            lasts: None,
        };
        self.awaits_cluster.store(true, Relaxed);
        let response = proxy.context.client.clone().with_deadline(DECISION_TIME).claim_refresh(claim).await;
        self.awaits_cluster.store(response.as_ref().is_err_and(|error| error.is_temporary()), Relaxed);
        match &response {
            Ok(known) if known.is_spent => {
                // Another proxy may just have reported a newer count, so the store reads its count again.
                let known = AttemptCount { attempts: known.version.cast_signed(), ..count.clone() };
                self.store.pause_if_behind(known).await.map_err(store_error)?;
            }
            Err(error) if error.is_temporary() => {
                return Err(ProxyError::unavailable(Reason::ClusterUnavailable, error.to_string()));
            }
            // Send the calls anyway, because their own tokens may allow what the proxy's token does not.
            Err(error) if !last.is_rejected => {
                warn!(%error, "the cluster rejects this proxy's reports, so a restored store may go unnoticed");
            }
            Ok(_) | Err(_) => {}
        }
        *last = LastReport { count: Some(count), is_rejected: response.is_err() };
        Ok(())
    }
}
