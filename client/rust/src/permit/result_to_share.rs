//! The result of a call that is shared with callers that have the same coalesce key.

use std::time::Duration;

/// A marker that other callers get instead of a result, if a call must not be repeated and its outcome is
/// unknown or cannot be shared. The leading NUL byte and the text keep it from being mistaken for a vendor's
/// response.
pub(crate) const OUTCOME_UNKNOWN: &[u8] = b"\0tollgate: outcome unknown";

/// A result to share with other callers, and how long the cluster caches it.
#[derive(Clone)]
pub(crate) struct ResultToShare {
    pub(crate) bytes: Vec<u8>,
    pub(crate) keep_for: Duration,
}

impl ResultToShare {
    pub(crate) fn outcome_unknown(keep_for: Duration) -> ResultToShare {
        ResultToShare { bytes: OUTCOME_UNKNOWN.to_vec(), keep_for }
    }

    pub(crate) fn is_outcome_unknown(&self) -> bool {
        self.bytes == OUTCOME_UNKNOWN
    }
}
