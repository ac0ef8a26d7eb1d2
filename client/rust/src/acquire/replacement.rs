//! Decides whether, when and under which request id the client replaces a permit that expired unused.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    acquire::{mailbox::Mailbox, request::Acquire},
    client::late_permits::ExpiryCause,
    clock::SleepAwareInstant,
};

/// The client requests a replacement for a permit that has already expired when it arrives. It gives up once
/// this many permits have arrived late and the request's maximum wait is over. Without a bound, it could loop
/// forever: every permit arrives expired if the cluster takes longer to respond than the resource's
/// `dispatch_tolerance`.
const LATE_PERMITS_BEFORE_GIVING_UP: u32 = 4;

/// If a permit has already expired when it arrives, the client sleeps this long before it requests a
/// replacement. Immediate retries would keep both the client and the cluster busy.
const LATE_PAUSE: Duration = Duration::from_millis(50);

/// A permit can expire because the task that requested it is stalled and does not collect it. After this many
/// such permits, the client stops requesting replacements until the task is polled again. This keeps a
/// stalled task from using up permits that other requests need.
const UNCLAIMED_MAX: u32 = 16;

/// Counts the permits of one request that expired unused.
#[derive(Default)]
pub(super) struct ExpiredPermits {
    /// Permits that had already expired when they arrived.
    late: u32,
    /// Permits that expired in the mailbox.
    unclaimed: u32,
}

impl ExpiredPermits {
    /// Whether the client requests a replacement if one more permit expires.
    pub(super) fn may_replace_another(&self, acquire: &Acquire, began: SleepAwareInstant) -> bool {
        self.late + 1 < LATE_PERMITS_BEFORE_GIVING_UP
            || acquire.wait.is_some_and(|wait| wait > began.elapsed_awake())
    }

    /// Counts an expired permit, and waits until its replacement may be requested.
    pub(super) async fn count_and_back_off(&mut self, cause: ExpiryCause, mailbox: Option<&Mailbox>) {
        match cause {
            ExpiryCause::ArrivedLate => {
                sleep(LATE_PAUSE).await;
                self.late += 1;
            }
            ExpiryCause::Unclaimed => self.unclaimed += 1,
        }
        if let Some(mailbox) = mailbox
            && self.unclaimed >= UNCLAIMED_MAX
        {
            mailbox.wait_for_receiver().await;
        }
    }
}

/// Chooses the request ids with which expired permits are replaced.
pub(super) struct ReplacementIds {
    first_id: String,
    /// The number of ids that were derived from `first_id`.
    derived: u32,
}

impl ReplacementIds {
    pub(super) fn new(first: &Acquire) -> ReplacementIds {
        ReplacementIds { first_id: first.request.request_id.clone(), derived: 0 }
    }

    /// Returns the id for the next replacement request. `is_refunded` says whether the expired permit was
    /// refunded.
    pub(super) fn next(&mut self, acquire: &Acquire, is_refunded: bool) -> String {
        if acquire.options.has_generated_id {
            return acquire.new_request_id();
        }
        if is_refunded {
            // Reuse the caller's id, which the cluster has forgotten because of the refund. If the
            // replacement had another id, a caller that repeats its request would get a second permit.
            return acquire.request.request_id.clone();
        }

        // All clients derive the replacement's id from the caller's by this rule, so a caller that repeats
        // its request gets the same replacement permit.
        self.derived += 1;
        // Leave room for the suffix, because a request id may have at most 128 bytes.
        let prefix: String = self.first_id.chars().take(120).collect();
        format!("{prefix}+{}", self.derived)
    }
}
