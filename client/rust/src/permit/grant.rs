//! What was granted, and how it ends when nobody releases it.

use std::{
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tollgate_proto::v1::{self, Outcome};

use super::kept_result::KeptResult;
use crate::{
    answer::Spent,
    client::{Client, background::Closable},
    clock::{End, SleepAwareInstant},
    duration::to_wire,
    permit::{ending, lease::Lease},
};

/// How long it is tried to report a dropped call.
const DROP_DEADLINE: Duration = Duration::from_secs(5);

/// A permit as the cluster sees it.
pub(super) struct Grant {
    pub(super) client: Client,
    pub(super) id: String,
    pub(super) resource: String,
    pub(super) key: String,
    pub(super) lease: Option<Lease>,
    /// A call that was given it may still hold a part in it when this is decided.
    pub(super) on_drop: Mutex<OnDrop>,
}

/// What happens when nobody releases it.
pub(super) enum OnDrop {
    /// Gives back all that it debited: the task that asked for it is gone.
    Return,
    /// Frees its slots.
    Release,
    /// The same, and leaves this to others who want the call.
    Leave(KeptResult),
    /// Reports that nobody knows how its call went. The vendor may still be at work on it, so its slots are left to the lease.
    Tell,
    /// It was released, detached, left to its lease, or is known to have ended.
    Nothing,
}

impl Grant {
    /// Closing the client ends it if it is held then.
    pub(super) fn registered(grant: Grant) -> Arc<Grant> {
        let grant = Arc::new(grant);
        if grant.lease.is_some() {
            let held: Weak<Grant> = Arc::downgrade(&grant);
            grant.client.background().hold(held);
        }
        grant
    }

    /// Somebody else ends it, or it has ended.
    pub(super) fn leave(&self) {
        self.stop_renewing();
        *self.on_drop.lock() = OnDrop::Nothing;
    }

    pub(super) fn stop_renewing(&self) {
        if let Some(lease) = &self.lease {
            lease.stop_renewing();
        }
    }

    /// Until when the slots are held if the lease is renewed no more.
    pub(super) fn held_until(&self) -> Option<End> {
        self.lease.as_ref().map(|lease| SleepAwareInstant::now().lasting(lease.left()))
    }

    /// Records how the call ended, even if other handles still share the permit.
    pub(super) fn end_as(&self, outcome: Outcome, spent: Spent) {
        self.leave();
        let Spent { cost, amounts } = spent;
        let (permit_id, outcome) = (self.id.clone(), outcome.into());
        let request = v1::ReleasePermitRequest { permit_id, outcome, cost, amounts, ..Default::default() };
        ending::in_background(&self.client, request, self.held_until());
    }

    /// Leaves the slots to the lease if a call that was not answered is to keep them; whether it is.
    pub(super) fn is_left_to_its_lease(&self) -> bool {
        let is_left = matches!(*self.on_drop.lock(), OnDrop::Tell);
        if is_left {
            self.leave();
        }
        is_left
    }

    /// Its slots are not left to the lease: the call panicked, or the client is closed.
    pub(super) fn free_at_end(&self) {
        let mut on_drop = self.on_drop.lock();
        if matches!(*on_drop, OnDrop::Tell) {
            *on_drop = OnDrop::Release;
        }
    }

    /// Nobody uses it any more.
    fn end(&self) {
        self.stop_renewing();
        let mut request = v1::ReleasePermitRequest { permit_id: self.id.clone(), ..Default::default() };
        match mem::replace(&mut *self.on_drop.lock(), OnDrop::Nothing) {
            OnDrop::Return => request.set_outcome(Outcome::NotSent),
            OnDrop::Nothing => return,
            // It holds nothing that others wait for.
            _ if self.lease.is_none() => return,
            OnDrop::Release => request.set_outcome(Outcome::Unknown),
            OnDrop::Leave(KeptResult { bytes, keep_for }) => {
                // The cluster keeps nothing for others that comes with less.
                request.set_outcome(Outcome::ClientError);
                (request.result, request.result_ttl) = (Some(bytes), Some(to_wire(keep_for)));
            }
            OnDrop::Tell => {
                let report = self.client.report(&self.resource).key(&self.key).permit(&self.id);
                let report = report.outcome(Outcome::Unknown).deadline(DROP_DEADLINE);
                self.client.in_background(async move {
                    if let Err(error) = report.await {
                        tracing::debug!(%error, "a dropped call was not reported to the cluster");
                    }
                });
                return;
            }
        }
        let held_until = self.held_until();
        self.lease.iter().for_each(Lease::lose);
        ending::in_background(&self.client, request, held_until);
    }
}

impl Closable for Grant {
    fn close(&self) {
        self.free_at_end();
        self.end();
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.end();
    }
}
