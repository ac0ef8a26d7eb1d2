//! Hands the cluster's decision on a permit request from the client's thread to the task that made the
//! request.
//!
//! If the program computes or blocks between two awaits, that task may run only after the permit has expired.
//! So the client can take a decision back and replace it.

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{acquire::coalesced::Coalesced, clock::Expiry, error::Error};

/// A mailbox that holds the cluster's decision on a permit request until the requesting task takes it.
#[derive(Default)]
pub(super) struct Mailbox {
    offered: Mutex<Option<Offer>>,
    /// Wakes the requesting task when a decision is available.
    filled: Notify,
    /// Notified when the task that requested the permit checks this mailbox, and finds it empty or finds an
    /// expired permit.
    found_empty: Notify,
}

struct Offer {
    /// A permit or another caller's shared result (both are `Coalesced`), or an error such as a denial.
    decision: Result<Coalesced, Error>,
    /// When the offered permit expires and is replaced by a new one. `None` if the decision is final.
    until: Option<Expiry>,
}

impl Mailbox {
    /// Stores a decision that the requesting task may take at any time.
    pub(super) fn put_final(&self, decision: Result<Coalesced, Error>) {
        self.put(decision, None);
    }

    /// Stores a decision that the requesting task may take only before the time `until`.
    pub(super) fn offer_until(&self, decision: Result<Coalesced, Error>, until: Expiry) {
        self.put(decision, Some(until));
    }

    fn put(&self, decision: Result<Coalesced, Error>, until: Option<Expiry>) {
        *self.offered.lock() = Some(Offer { decision, until });
        self.filled.notify_one();
    }

    /// Withdraws the decision, unless the requesting task has taken it.
    pub(super) fn take_back(&self) -> Option<Result<Coalesced, Error>> {
        self.offered.lock().take().map(|offered| offered.decision)
    }

    /// Waits for a decision that has not expired, and takes it.
    pub(super) async fn receive(&self) -> Result<Coalesced, Error> {
        loop {
            let is_unexpired = |offered: &mut Offer| offered.until.is_none_or(|until| !until.is_over());
            if let Some(offered) = self.offered.lock().take_if(is_unexpired) {
                return offered.decision;
            }
            self.found_empty.notify_one();
            self.filled.notified().await;
        }
    }

    /// Waits until the task that requested the permit checks this mailbox without finding a valid decision.
    /// That shows that the task is running again.
    pub(super) async fn wait_for_receiver(&self) {
        self.found_empty.notified().await;
    }
}
