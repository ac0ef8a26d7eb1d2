//! The result of a call, for others who want the same.

use std::time::Duration;

/// The result that other callers get for a call that must not be repeated, when its outcome is unknown or cannot be shared. No result
/// of a vendor begins like this.
pub(crate) const OUTCOME_UNKNOWN: &[u8] = b"\0tollgate: outcome unknown";

/// What others are to have of a call, and for how long.
#[derive(Clone)]
pub(crate) struct KeptResult {
    pub(crate) bytes: Vec<u8>,
    pub(crate) keep_for: Duration,
}

impl KeptResult {
    pub(crate) fn outcome_unknown(keep_for: Duration) -> KeptResult {
        KeptResult { bytes: OUTCOME_UNKNOWN.to_vec(), keep_for }
    }

    pub(crate) fn is_outcome_unknown(&self) -> bool {
        self.bytes == OUTCOME_UNKNOWN
    }
}
