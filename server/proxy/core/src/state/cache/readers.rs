//! Whether any proxy caches a resource's responses. Such a proxy is called a *reader*.

use parking_lot::Mutex;
use tokio::sync::RwLock;
use tollgate_runtime::clock::BootInstant;

/// Tracks whether any proxy caches a resource's responses. While no proxy does, calls that change the
/// vendor's data need not be reported to the cluster.
#[derive(Default)]
pub struct Readers {
    pub presence: Mutex<ReaderPresence>,
    /// Locked exclusively while one call reports its change to the cluster. Concurrent calls wait, because
    /// the reply may say that no proxy caches, in which case they need not report.
    pub first_report: RwLock<()>,
}

/// Whether a caching proxy exists, according to the cluster.
#[derive(Default)]
pub enum ReaderPresence {
    #[default]
    Unknown,
    Present,
    Absent {
        /// When the proxy sent the last request to which the cluster replied that no proxy caches.
        confirmed: BootInstant,
        /// A request to confirm the absence again is in flight.
        is_renewing: bool,
    },
}
