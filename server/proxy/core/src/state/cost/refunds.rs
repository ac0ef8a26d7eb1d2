//! Tracks the calls in flight that may cost less than they have reserved, and so may get a refund.
//!
//! The cluster's denials assume that every reservation will be spent. So while a refund is possible, a denied
//! call asks again instead of failing at once.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The release of a call reaches the cluster in the background, usually well within this time.
const RELEASED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct Refunds(Arc<Mutex<Calls>>);

#[derive(Default)]
struct Calls {
    in_flight: usize,
    last_end: Option<Instant>,
}

/// A guard that counts its call as in flight until it is dropped.
pub struct RefundableCall(Refunds);

impl Refunds {
    /// Registers a call that may get a refund.
    pub fn register(&self) -> RefundableCall {
        self.0.lock().in_flight += 1;
        RefundableCall(self.clone())
    }

    /// Whether a refund may still arrive.
    pub fn may_arrive(&self) -> bool {
        let calls = self.0.lock();
        calls.in_flight > 0 || calls.last_end.is_some_and(|end| end.elapsed() < RELEASED_WITHIN)
    }
}

impl Drop for RefundableCall {
    fn drop(&mut self) {
        let RefundableCall(refunds) = self;
        let mut calls = refunds.0.lock();
        calls.in_flight -= 1;
        calls.last_end = Some(Instant::now());
    }
}
