//! Work outcomes, summed until the client reports them to the cluster.

use std::{collections::BTreeMap, mem, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};
use tollgate_proto::v1::ReportWorkRequest;

/// What a client has not reported yet.
#[derive(Default)]
pub(crate) struct UnreportedWork {
    /// While it is not empty, somebody is to report it.
    by_resource: Mutex<BTreeMap<String, ReportWorkRequest>>,
    is_due: Notify,
}

impl UnreportedWork {
    /// Has it reported at once.
    pub(crate) fn flush(&self) {
        // The reporting task is waiting, or is about to.
        if !self.by_resource.lock().is_empty() {
            self.is_due.notify_one();
        }
    }

    /// Adds to what is to be reported of the resource. Returns whether there was nothing before.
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

    /// All that there is, when it has been summed for so long, or is [to be reported at once](UnreportedWork::flush).
    pub(crate) async fn take_after(&self, summed_for: Duration) -> impl Iterator<Item = ReportWorkRequest> {
        let _ = timeout(summed_for, self.is_due.notified()).await;
        mem::take(&mut *self.by_resource.lock()).into_values()
    }
}
