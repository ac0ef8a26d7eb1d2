//! Tracks the vendor's health during a streamed response. A 2xx status counts as a success only once the body
//! has ended.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use tokio::time::Instant;
use tollgate_vendors::verdict::Cause;

use crate::{
    parts::{proxy_error::ProxyError, reason::Reason},
    state::{
        health::{FailureClass, HANGS_AFTER, Source},
        upstream::Upstream,
    },
};

/// If a caller disconnects in the middle of a streamed response, that counts as a vendor failure only if the
/// vendor had been silent for this long. Callers often close a healthy stream on purpose.
const STALLS_AFTER: Duration = Duration::from_secs(10);

/// Marks a streamed response whose success or failure is not known yet. A [`StreamHealth`] records it when
/// the body ends.
#[derive(Clone, Copy)]
pub struct Streamed;

/// Records how one streamed response ends, for the upstream's health check and metrics.
pub struct StreamHealth {
    upstream: Arc<Upstream>,
    silent_since: Instant,
    /// `HANGS_AFTER` until the first data arrives, and `STALLS_AFTER` from then on.
    silence_allowed: Duration,
}

impl StreamHealth {
    pub fn new(upstream: Arc<Upstream>) -> StreamHealth {
        StreamHealth { upstream, silent_since: Instant::now(), silence_allowed: HANGS_AFTER }
    }

    /// Records that data was forwarded to the caller, which restarts the timer that detects a stalled vendor.
    pub fn data_passed(&mut self) {
        self.silent_since = Instant::now();
        self.silence_allowed = STALLS_AFTER;
    }

    /// Records a success.
    pub fn completed(&self) {
        self.upstream.last_failure.vendor_answered(self.upstream.resource(), StatusCode::OK, Cause::None);
    }

    /// Records that the body has failed before its end.
    pub fn broke_off(&self) {
        let error = ProxyError::unavailable(
            Reason::VendorFailed,
            "the vendor's responses break off after their headers",
        );
        self.upstream.last_failure.record(self.upstream.resource(), &error);
        self.upstream.counts.count_failure(Source::Vendor, FailureClass::BrokeOff);
    }

    /// Records that the caller has disconnected. That counts as a vendor failure after a long silence, and
    /// otherwise as a success.
    pub fn caller_left(&self) {
        let silence = self.silent_since.elapsed();
        if silence < self.silence_allowed {
            return self.completed();
        }
        self.upstream.last_failure.caller_gave_up(self.upstream.resource(), silence);
        self.upstream.counts.count_failure(Source::Vendor, FailureClass::HungUp);
    }
}
