//! Sums the counts of failed tasks and of batch records until the client reports them to the cluster.

use std::{collections::BTreeMap, mem, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};
use tollgate_proto::v1::ReportWorkRequest;

/// The counts of failed tasks and of batch records that a client has not yet reported to the cluster.
#[derive(Default)]
pub(crate) struct UnreportedWork {
    /// The totals for each resource. While the map is not empty, a task is scheduled to report it.
    by_resource: Mutex<BTreeMap<String, ReportWorkRequest>>,
    report_now: Notify,
}

impl UnreportedWork {
    /// Wakes the reporting task, so that it reports immediately.
    pub(crate) fn flush(&self) {
        // Notify only if there are unreported counts, because only then does a reporting task exist to
        // receive the notification.
        if !self.by_resource.lock().is_empty() {
            self.report_now.notify_one();
        }
    }

    /// Adds counts of tasks and records to the totals of their resource. Returns `true` if nothing was
    /// waiting to be reported before, in which case the caller must start the reporting task.
    pub(crate) fn add(&self, work: ReportWorkRequest) -> bool {
        let mut by_resource = self.by_resource.lock();
        let is_first = by_resource.is_empty();
        let sum = by_resource.entry(work.resource.clone()).or_default();
        sum.dead_letters += work.dead_letters;
        sum.batch_records_done += work.batch_records_done;
        sum.batch_records_failed += work.batch_records_failed;
        sum.resource = work.resource;
        is_first
    }

    /// Waits for the duration `summed_for` or until a [flush](UnreportedWork::flush), then removes and
    /// returns the totals of all resources.
    pub(crate) async fn take_after(&self, summed_for: Duration) -> impl Iterator<Item = ReportWorkRequest> {
        let _ = timeout(summed_for, self.report_now.notified()).await;
        mem::take(&mut *self.by_resource.lock()).into_values()
    }
}
