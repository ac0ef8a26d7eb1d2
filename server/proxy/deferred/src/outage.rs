//! Decides from the other queues at a host whether a timeout is part of an outage.
//!
//! A quiet tenant's queue may have only one update. On its own, it cannot tell a slow record from a vendor
//! that is down.

use tokio::time::Instant;

/// The timeouts and the last success that one queue has seen at its vendor.
#[derive(Clone, Copy)]
pub struct Evidence {
    /// When its calls began to fail, if they still time out.
    pub timing_out_since: Option<Instant>,
    /// When its last successful call was sent.
    pub last_success: Option<Instant>,
}

/// Whether another queue has begun to time out since the host last served a call. While the host serves
/// calls, queues that time out may each have a slow record. Direct reads do not count, because a cache may
/// have served them.
pub fn is_outage(other_queues: impl Iterator<Item = Evidence>, last_direct_write: Option<Instant>) -> bool {
    let mut timing_out_since = None;
    let mut last_success = last_direct_write;
    for queue in other_queues {
        timing_out_since = timing_out_since.max(queue.timing_out_since);
        last_success = last_success.max(queue.last_success);
    }
    timing_out_since.is_some_and(|since| last_success.is_none_or(|success| success < since))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn slow_queues_are_no_outage_while_the_host_serves_calls() {
        let [before, now, after] =
            [0, 1, 2].map(|seconds| Some(Instant::now() + Duration::from_secs(seconds)));
        let slow = Evidence { timing_out_since: now, last_success: None };
        let served = |last_success| Evidence { timing_out_since: None, last_success };
        assert!(!is_outage([served(before)].into_iter(), None));
        assert!(is_outage([slow, served(before)].into_iter(), None));
        assert!(!is_outage([slow, served(after)].into_iter(), None));
        assert!(is_outage([slow].into_iter(), before));
        assert!(!is_outage([slow].into_iter(), after));
        assert!(!is_outage([slow, served(after), slow].into_iter(), None));
    }
}
