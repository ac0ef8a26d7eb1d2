//! One permit for many calls.

use std::{sync::Arc, time::Duration};

use tokio::{runtime::Handle, task::AbortHandle};
use tollgate_proto::v1::{AcquirePermitRequest, LimitUsage, Outcome};

use crate::{
    clock::{End, SleepAwareInstant},
    error::Unusable,
    permit::Permit,
};

/// The right to make one call to a vendor, taken in advance. It is used up whether or not the call is made, unless it is
/// [put back](super::Prefetch::put_back).
#[derive(Debug)]
#[must_use = "it was spent for one call"]
pub struct Prefetched {
    source: Arc<Source>,
}

/// What the permits of a chunk have in common.
#[derive(Debug)]
struct Source {
    permit_id: String,
    key: String,
    usage: Vec<LimitUsage>,
    usable_until: End,
}

impl Source {
    /// What is held for so long at most.
    fn new(permit: &Permit, hold: Duration) -> Source {
        let held = SleepAwareInstant::now().lasting(hold);
        let usable_until = permit.dispatch_until().map_or(held, |until| held.or(until));
        let usage = permit.usage().to_vec();
        Source { permit_id: permit.id().to_owned(), key: permit.key().to_owned(), usage, usable_until }
    }
}

impl Prefetched {
    /// All of a permit for one call.
    pub(super) fn single(permit: &Permit, hold: Duration) -> Prefetched {
        Prefetched { source: Arc::new(Source::new(permit, hold)) }
    }

    /// The name of the credential to call the vendor with; empty when the resource lists none.
    pub fn key(&self) -> &str {
        &self.source.key
    }

    /// Names the permit at the server that this is a part of; opaque.
    pub fn permit_id(&self) -> &str {
        &self.source.permit_id
    }

    /// What was left of each limit that applies, after the grant of that whole permit.
    pub fn usage(&self) -> &[LimitUsage] {
        &self.source.usage
    }

    /// Ask this right before the call is dispatched.
    ///
    /// # Errors
    /// [`Unusable::TooLateToDispatch`] when the time to dispatch it has passed.
    pub fn ensure_usable(&self) -> Result<(), Unusable> {
        match self.source.usable_until.is_over() {
            true => Err(Unusable::TooLateToDispatch),
            false => Ok(()),
        }
    }
}

/// What is left of a permit for `size` calls.
pub(super) struct Chunk {
    permit: Permit,
    source: Arc<Source>,
    size: u64,
    left: u64,
    _end: Timer,
}

/// Ends the chunk when its time is over, unless it is gone before.
struct Timer(AbortHandle);

impl Drop for Timer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Chunk {
    /// A chunk that expires after `hold`, or when its permit may no longer be dispatched. Then `on_expiry` runs on `runtime`.
    pub(super) fn new(
        permit: Permit,
        size: u64,
        hold: Duration,
        runtime: &Handle,
        on_expiry: impl FnOnce() + Send + 'static,
    ) -> Chunk {
        let source = Arc::new(Source::new(&permit, hold));
        let usable_until = source.usable_until;
        let end = runtime.spawn(async move {
            usable_until.reached().await;
            on_expiry();
        });
        Chunk { permit, source, size, left: size, _end: Timer(end.abort_handle()) }
    }

    pub(super) fn is_over(&self) -> bool {
        self.source.usable_until.is_over()
    }

    pub(super) fn take(&mut self) -> Option<Prefetched> {
        if self.left == 0 || self.is_over() {
            return None;
        }
        self.left -= 1;
        Some(Prefetched { source: self.source.clone() })
    }

    /// Takes back one of its own.
    pub(super) fn put_back(&mut self, permit: &Prefetched) {
        if Arc::ptr_eq(&self.source, &permit.source) {
            self.left += 1;
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn left(&self) -> u64 {
        self.left
    }

    /// Says what it truly weighed, in the background. `unit` is the request for one call.
    pub(super) fn settle(self, unit: &AcquirePermitRequest) {
        if self.left == 0 {
            return;
        }
        let spent = self.size - self.left;
        let mut release = self.permit.release();
        if spent == 0 {
            release = release.outcome(Outcome::NotSent);
        } else {
            // The client reports the outcomes of its calls one by one, if at all.
            release = release.outcome(Outcome::Unknown);
            release = release.cost(unit.cost.unwrap_or(1).saturating_mul(spent));
            for (dimension, amount) in &unit.amounts {
                release = release.amount(dimension, amount.saturating_mul(spent));
            }
        }
        release.detach();
    }
}
