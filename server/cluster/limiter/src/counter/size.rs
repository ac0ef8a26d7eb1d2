//! How much memory a counter can take.

use crate::model::LimitKind;

/// The overhead of a counter: the name of its key, consumer or subject, and its entry in a map that is half
/// full.
const COUNTER_OVERHEAD_BYTES: u64 = 512;

/// The maximum memory that a token bucket needs to track how much of each past debit is refundable. See
/// `dips.rs`.
const REFUND_HISTORY_BYTES: u64 = 2 << 10;

/// The size of one sub-bucket: a short interval of a sliding window, with the amount granted in it.
const SUB_BUCKET_BYTES: u64 = 16;

/// The maximum size of one counter of this kind. Held slots are excluded, because the bound on leases covers
/// them.
pub(crate) fn counter_bytes(kind: &LimitKind) -> u64 {
    match kind {
        LimitKind::TokenBucket(_) => COUNTER_OVERHEAD_BYTES + REFUND_HISTORY_BYTES,
        LimitKind::SlidingWindow(window) => {
            // `sliding_window.rs` derives this bound. The buffer grows by doubling.
            let sub_buckets = u64::from(window.resolution) * 3 / 2 + 2;
            COUNTER_OVERHEAD_BYTES + SUB_BUCKET_BYTES * sub_buckets.next_power_of_two()
        }
        LimitKind::LeakyBucket(_) | LimitKind::FixedWindow(_) | LimitKind::Concurrency(_) => {
            COUNTER_OVERHEAD_BYTES
        }
    }
}
