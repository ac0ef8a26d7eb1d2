//! Work outcomes, as clients report them.

use minicbor::{Decode, Encode};
use tollgate_limiter::ResourceName;

/// The outcome of work since the client's last report.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkReport {
    /// The resource that it was for.
    #[n(0)]
    pub resource: ResourceName,
    /// Tasks that failed for good.
    #[n(1)]
    pub dead_letters: u64,
    /// Records that were sent in batches, and that the vendor took.
    #[n(2)]
    pub batch_records_done: u64,
    /// Records that were sent in batches, and failed.
    #[n(3)]
    pub batch_records_failed: u64,
}
