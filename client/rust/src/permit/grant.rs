//! The shared state of a permit, and the action that is taken when it is dropped without a release.

use std::{
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tollgate_proto::v1::{self, Outcome};

use super::result_to_share::ResultToShare;
use crate::{
    answer::Spent,
    client::{Client, background::Closable},
    clock::{Expiry, SleepAwareInstant},
    debug::debug,
    duration::to_wire,
    feedback::Report,
    permit::{ending, lease::Lease},
};

/// The deadline for reporting a call that got no response, where no caller waits for the report.
const BACKGROUND_REPORT_DEADLINE: Duration = Duration::from_secs(5);

/// The state of a granted permit that is needed to release it. Dropping the grant performs its `on_drop`
/// action.
pub(super) struct GrantState {
    pub(super) client: Client,
    pub(super) id: String,
    pub(super) resource: String,
    pub(super) key: String,
    pub(super) lease: Option<Lease>,
    pub(super) holds_slots: bool,
    /// Whether all nodes support a release with the `unanswered` flag, which ends the permit but keeps its
    /// slots while the vendor may still work on the call. A node before 0.5.0 would ignore the flag and free
    /// the slots at once.
    pub(super) supports_unanswered: bool,
    /// What to do if the permit is dropped without a release. It is behind a mutex because it may change
    /// while the user's function still shares the permit.
    pub(super) on_drop: Mutex<OnDrop>,
}

/// What happens when a permit is dropped without a release.
pub(super) enum OnDrop {
    /// Refunds the permit, because the requesting task never received it.
    Refund,
    /// Frees the permit's slots, with an unknown outcome.
    Release,
    /// Frees the permit's slots, and publishes this result to callers with the same coalesce key.
    Publish(ResultToShare),
    /// Releases the permit as unanswered, because the vendor may still be working on the call.
    KeepSlots { call_id: String },
    /// Does nothing, because the permit was released or detached, or is known to have ended.
    Nothing,
}

impl GrantState {
    /// Registers a grant that has a lease, so that closing the client releases it.
    pub(super) fn registered(grant: GrantState) -> Arc<GrantState> {
        let grant = Arc::new(grant);
        if grant.lease.is_some() {
            let held: Weak<GrantState> = Arc::downgrade(&grant);
            grant.client.background().close_with_client(held);
        }
        grant
    }

    /// Stops renewing the lease, and makes dropping the permit do nothing, because the permit has ended or is
    /// released elsewhere.
    pub(super) fn disarm(&self) {
        self.stop_renewing();
        *self.on_drop.lock() = OnDrop::Nothing;
    }

    pub(super) fn stop_renewing(&self) {
        if let Some(lease) = &self.lease {
            lease.stop_renewing();
        }
    }

    /// When the lease ends if it is not renewed again. `None` if the permit has no lease.
    pub(super) fn held_until(&self) -> Option<Expiry> {
        self.lease.as_ref().map(|lease| SleepAwareInstant::now().expiry_after(lease.left()))
    }

    /// Releases the permit in the background with this outcome and cost, even if other handles still share
    /// it.
    pub(super) fn release_in_background(&self, outcome: Outcome, spent: Spent) -> JoinHandle<()> {
        self.disarm();
        let Spent { cost, amounts } = spent;
        let permit_id = self.id.clone();
        let outcome = outcome.into();
        let request = v1::ReleasePermitRequest { permit_id, outcome, cost, amounts, ..Default::default() };
        ending::release_in_background(&self.client, request, self.held_until())
    }

    /// Returns a report to send instead of `release`, if the release has the `unanswered` flag and the
    /// cluster is too old for it. A report does not end the permit, so the slots stay taken until the lease
    /// ends. `None` means: send the release.
    pub(super) fn report_instead_of(&self, release: &v1::ReleasePermitRequest) -> Option<Report> {
        if !release.unanswered || self.supports_unanswered {
            return None;
        }
        let report = self.client.report(&self.resource).key(&self.key).permit(&self.id);
        Some(report.outcome(release.outcome()).call_id(&release.call_id))
    }

    pub(super) fn report_in_background(&self, report: Report) {
        self.client.in_background(async move {
            if let Err(error) = report.deadline(BACKGROUND_REPORT_DEADLINE).await {
                tracing::debug!(%error, "could not report a call that got no response");
            }
        });
    }

    /// Makes dropping the permit free its slots, because the vendor is not working on its call.
    pub(super) fn free_slots_if_dropped(&self) {
        let mut on_drop = self.on_drop.lock();
        if matches!(*on_drop, OnDrop::KeepSlots { .. }) {
            *on_drop = OnDrop::Release;
        }
    }

    /// Resets `on_drop` to `Nothing`, and returns the release that performs its action. `None` if no release
    /// is needed.
    fn take_release_on_drop(&self) -> Option<v1::ReleasePermitRequest> {
        let mut request = v1::ReleasePermitRequest { permit_id: self.id.clone(), ..Default::default() };
        match mem::replace(&mut *self.on_drop.lock(), OnDrop::Nothing) {
            OnDrop::Refund => request.set_outcome(Outcome::NotSent),
            OnDrop::Nothing => return None,
            // A permit without a lease holds no slot or coalesce key that other requests wait for, so it
            // needs no release.
            _ if self.lease.is_none() => return None,
            OnDrop::Release => request.set_outcome(Outcome::Unknown),
            OnDrop::Publish(ResultToShare { bytes, keep_for }) => {
                // Report the outcome as `ClientError`, so that the cluster passes the result to the other
                // callers. It would discard the result if the outcome were unknown or a vendor failure.
                request.set_outcome(Outcome::ClientError);
                request.result = Some(bytes);
                request.result_ttl = Some(to_wire(keep_for));
            }
            OnDrop::KeepSlots { call_id } => {
                request.set_outcome(Outcome::Unknown);
                request.unanswered = true;
                request.call_id = call_id;
            }
        }
        Some(request)
    }

    /// Stops renewing the lease, and performs the action in `on_drop`, such as releasing the permit. Later
    /// calls do nothing.
    fn end(&self) {
        self.stop_renewing();
        let Some(request) = self.take_release_on_drop() else { return };
        if let Some(report) = self.report_instead_of(&request) {
            return self.report_in_background(report);
        }

        // Read the lease's end first, because a lost lease has no time left. Marking it as lost stops a call
        // that is still running.
        let held_until = self.held_until();
        if let Some(lease) = &self.lease {
            lease.mark_lost();
        }
        ending::release_in_background(&self.client, request, held_until);
    }
}

impl Closable for GrantState {
    fn close(&self) {
        // Free the slots now if the cluster is older than 0.5.0. It could only keep them until the lease
        // ends, so every restart of a worker would block them for that long.
        if !self.supports_unanswered {
            self.free_slots_if_dropped();
        }
        self.end();
    }

    fn held_permit(&self) -> Option<String> {
        let has_ended = matches!(*self.on_drop.lock(), OnDrop::Nothing);
        let has_lease = self.lease.as_ref().is_some_and(|lease| !lease.left().is_zero());
        if has_lease && !has_ended { Some(self.id.clone()) } else { None }
    }
}

impl Drop for GrantState {
    fn drop(&mut self) {
        self.end();
    }
}

debug!(GrantState { id });
