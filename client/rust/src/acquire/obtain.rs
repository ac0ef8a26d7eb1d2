//! Acquires a permit and hands it to the requesting task. A permit that expires before the task takes it is replaced.
//!
//! Awaiting an `Acquire` runs this code. A permit must be used soon after its grant, often within half a second, so it can expire
//! on its way from the cluster ("late") or while the requesting task is busy ("unclaimed").
//!
//! The request normally runs on the client's thread (`run_on_client_thread`). There, `acquire_until_usable` gets a permit and
//! offers it to the requesting task through a `Mailbox`. If the permit expires first, it is refunded and requested again.

use std::{future::pending, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::Either};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tollgate_proto::v1::Outcome;

use crate::{
    acquire::{
        backoff::{is_retryable, retry_delay},
        coalesced::Coalesced,
        decide::{PermitTransport, UnaryCall},
        give_back,
        mailbox::Mailbox,
        request::{Acquire, WAIT_MAX},
    },
    client::ResponseFuture,
    clock::{Expiry, SleepAwareInstant},
    error::{Error, Unusable},
    permit::{IfExpired, Permit},
    transport::attempt::RpcFailure,
};

/// The client requests a replacement for a permit that has already expired when it arrives. It gives up once this many permits
/// have arrived late and the request's maximum wait is over. Without a bound, it could loop forever: every permit arrives expired
/// if the cluster takes longer to respond than the resource's `dispatch_tolerance`.
const LATE_PERMITS_BEFORE_GIVING_UP: u32 = 4;

/// If a permit has already expired when it arrives, the client sleeps this long before it requests a replacement. Immediate
/// retries would keep both the client and the cluster busy.
const LATE_PAUSE: Duration = Duration::from_millis(50);

/// A permit can expire because the task that requested it is stalled and does not collect it. After this many such permits, the
/// client stops requesting replacements until the task is polled again. This keeps a stalled task from using up permits that
/// other requests need.
const UNCLAIMED_MAX: u32 = 16;

impl IntoFuture for Acquire {
    type Output = Result<Permit, Error>;
    type IntoFuture = ResponseFuture<Permit>;

    fn into_future(self) -> ResponseFuture<Permit> {
        Box::pin(obtain_permit(self, UnaryCall))
    }
}

/// Requests a permit, and retries until the cluster grants or denies it.
pub(crate) async fn obtain_permit(
    acquire: Acquire,
    transport: impl PermitTransport,
) -> Result<Permit, Error> {
    obtain_permit_or_result(acquire, transport).await?.into_permit()
}

/// Like `obtain_permit`, for callers that do not retry if the cluster's response is lost. The client then checks whether a permit
/// was granted, and releases it unused.
pub(crate) async fn obtain_permit_or_refund(acquire: Acquire) -> Result<Permit, Error> {
    obtain_permit(acquire.give_back_if_unknown(), UnaryCall).await
}

/// Like `obtain_permit`, but a request with a coalesce key may get the result of another caller's vendor call instead of a permit.
pub(crate) fn obtain_permit_or_result(
    acquire: Acquire,
    transport: impl PermitTransport,
) -> impl Future<Output = Result<Coalesced, Error>> + Send {
    // Boxed, because each nested future would otherwise hold its own copy of the request.
    let acquire = Box::new(acquire);
    let decision = if acquire.is_inline {
        Either::Left(Box::pin(run_inline(acquire, transport)))
    } else {
        Either::Right(run_on_client_thread(acquire, transport))
    };

    // Mark the permit as received. The caller may use it from now on, so dropping it must no longer refund it.
    decision.inspect(|decision| {
        if let Ok(Coalesced::Permit(permit)) = decision {
            permit.mark_received();
        }
    })
}

/// Runs the request in the caller's own task, as the proxy does. The request fails if the client is closed.
async fn run_inline(acquire: Box<Acquire>, transport: impl PermitTransport) -> Result<Coalesced, Error> {
    let background = acquire.client.background();
    let _job_guard = background.track_job();
    let closing = background.closing();
    let no_mailbox = None;
    tokio::select! {
        biased;
        decision = acquire_until_usable(no_mailbox, acquire, transport) => decision,
        () = closing => Err(Error::closed()),
    }
}

/// Starts the request immediately on the client's thread. The waiting caller's future stays small.
fn run_on_client_thread(
    acquire: Box<Acquire>,
    transport: impl PermitTransport,
) -> impl Future<Output = Result<Coalesced, Error>> + Send {
    let client = acquire.client.clone();
    let mailbox = Arc::new(Mailbox::default());
    let task_mailbox = mailbox.clone();

    // This guard makes `Client::close` wait until this request has been cancelled.
    let job_guard = client.background().track_job();
    let closing = client.background().closing();
    let acquiring = client.runtimes().acquire.spawn(async move {
        let decision = tokio::select! {
            // Boxed, so that the caller's thread allocates and copies only a small task.
            decision = Box::pin(acquire_until_usable(Some(&task_mailbox), acquire, transport)) => decision,
            () = closing => Err(Error::closed()),
        };
        task_mailbox.put_final(decision);
        drop(job_guard);
    });

    let mut acquiring = AbortOnDropHandle::new(acquiring);
    async move {
        tokio::select! {
            biased;
            decision = mailbox.receive() => decision,
            // The task has ended. It has left its decision in the mailbox, unless its runtime shut down.
            _ = &mut acquiring => mailbox.take_back().unwrap_or_else(|| Err(RpcFailure::runtime_ended().error)),
        }
    }
}

/// Sends the permit request, and returns the cluster's decision. With a `mailbox`, a permit that can expire is put there instead
/// of being returned. The requesting task collects the permit, and then aborts the task that runs this function.
///
/// A permit may expire before it is collected, such as after a failover or while the program is busy. This function then releases
/// it unused, and requests a replacement with the original request's position in the queue.
async fn acquire_until_usable(
    mailbox: Option<&Mailbox>,
    mut acquire: Box<Acquire>,
    mut transport: impl PermitTransport,
) -> Result<Coalesced, Error> {
    acquire.check()?;
    acquire.client.start_heartbeats();

    // A request without `max_wait` is never queued at the cluster, so it has no queue position to keep.
    if acquire.request.max_wait.is_none() {
        acquire.waits_since = None;
    }

    let began = SleepAwareInstant::now();
    let mut replacement_ids = ReplacementIds { first_id: acquire.request.request_id.clone(), derived: 0 };
    let mut expired_permits = ExpiredPermits::default();
    let mut requeue_count = 0;
    loop {
        let (sent_at, decision) =
            request_decision(&mut acquire, &mut transport, began, &mut requeue_count).await;

        let may_replace = expired_permits.may_replace_another(&acquire, began);
        // A permit that may be in use must be neither released nor passed to a caller that would release it.
        let may_be_in_use = may_be_used_by_another_worker(&acquire, &decision);
        let Some(usable_until) = handover_deadline(&decision) else { return decision };
        let must_withhold_if_expired = match acquire.options.if_expired {
            IfExpired::Replace => may_replace || may_be_in_use,
            IfExpired::ReplaceOrFail => true,
            IfExpired::HandOver => false,
        };
        if !must_withhold_if_expired {
            return decision;
        }

        // Offer the permit to the requesting task until it expires.
        let arrived_late = usable_until.is_over();
        let expired = if arrived_late {
            Some(decision)
        } else if let Some(mailbox) = mailbox {
            mailbox.offer_until(decision, usable_until);
            usable_until.reached().await;
            mailbox.take_back()
        } else {
            // An inline request runs in the requesting task, which therefore takes the permit at once.
            return decision;
        };
        let Some(Ok(Coalesced::Permit(permit))) = expired else {
            // The requesting task has taken the permit, and is about to abort this task.
            return pending().await;
        };

        // The permit has expired unused, so refund it, unless another worker may have the same permit.
        let unusable = permit.ensure_usable().err().unwrap_or(Unusable::TooLateToDispatch);
        let mut is_refunded = false;
        if !may_be_in_use {
            acquire.client.late_permit_warning().warn(&acquire.request.resource, arrived_late);
            // If the release fails, the permit stays debited, which errs on the safe side.
            is_refunded = permit.release().outcome(Outcome::NotSent).await.is_ok();
        }
        if !may_replace {
            return Err(unusable.into());
        }

        // Request a replacement.
        expired_permits.count_and_back_off(arrived_late, mailbox).await;
        let id = replacement_ids.next(&acquire, is_refunded);
        *acquire = acquire.into_replacement(sent_at, id);
    }
}

/// Gets the cluster's decision, and returns it with the time at which the decided request was sent. A request whose caller wants
/// to wait longer than the cluster allows is queued again, which increments `requeue_count`.
async fn request_decision(
    acquire: &mut Acquire,
    // A shared reference would not be `Send`, because a transport need not be `Sync`.
    transport: &mut impl PermitTransport,
    began: SleepAwareInstant,
    requeue_count: &mut u32,
) -> (SleepAwareInstant, Result<Coalesced, Error>) {
    loop {
        let sent_at = SleepAwareInstant::now();
        let decision = transport.decide(acquire).await;
        let Err(error) = &decision else { return (sent_at, decision) };
        let is_response_lost = matches!(error, Error::OutcomeUnknown { .. });

        let Some(delay) = delay_before_requeue(acquire, error, *requeue_count, began) else {
            if is_response_lost && acquire.options.release_if_unknown {
                refund_lost_grant(acquire);
            }
            return (sent_at, decision);
        };

        // The next request has a new id, so it cannot recover a permit that was granted to this request.
        if is_response_lost {
            refund_lost_grant(acquire);
        }
        sleep(delay).await;
        *requeue_count += 1;
        let left = acquire.wait.unwrap_or_default().saturating_sub(began.elapsed());
        acquire.requeue(left);
    }
}

/// Counts the permits of one request that expired unused.
#[derive(Default)]
struct ExpiredPermits {
    /// Permits that had already expired when they arrived.
    late: u32,
    /// Permits that expired in the mailbox.
    unclaimed: u32,
}

impl ExpiredPermits {
    /// Whether the client requests a replacement if one more permit expires.
    fn may_replace_another(&self, acquire: &Acquire, began: SleepAwareInstant) -> bool {
        self.late + 1 < LATE_PERMITS_BEFORE_GIVING_UP
            || acquire.wait.is_some_and(|wait| wait > began.elapsed())
    }

    /// Counts an expired permit, and waits until its replacement may be requested.
    async fn count_and_back_off(&mut self, arrived_late: bool, mailbox: Option<&Mailbox>) {
        if arrived_late {
            sleep(LATE_PAUSE).await;
            self.late += 1;
        } else {
            self.unclaimed += 1;
        }
        if let Some(mailbox) = mailbox
            && self.unclaimed >= UNCLAIMED_MAX
        {
            mailbox.wait_for_receiver().await;
        }
    }
}

/// Whether the caller chose the request id and got the permit of an earlier request, which another worker may have sent.
fn may_be_used_by_another_worker(acquire: &Acquire, decision: &Result<Coalesced, Error>) -> bool {
    !acquire.options.has_generated_id
        && matches!(decision, Ok(Coalesced::Permit(permit)) if permit.replayed())
}

/// Finds and refunds the permit, if any, that the cluster granted in a response that never arrived.
fn refund_lost_grant(acquire: &Acquire) {
    let tries_at_least = 1;
    give_back::refund_if_granted(&acquire.client, &acquire.request, tries_at_least);
}

/// Chooses the request ids with which expired permits are replaced.
struct ReplacementIds {
    first_id: String,
    /// The number of ids that were derived from `first_id`.
    derived: u32,
}

impl ReplacementIds {
    /// Returns the id for the next replacement request. `is_refunded` says whether the expired permit was refunded.
    fn next(&mut self, acquire: &Acquire, is_refunded: bool) -> String {
        if acquire.options.has_generated_id {
            return acquire.new_request_id();
        }
        if is_refunded {
            // Reuse the caller's id, which the cluster has forgotten because of the refund. If the replacement had another id, a
            // caller that repeats its request would get a second permit.
            return acquire.request.request_id.clone();
        }

        // All clients derive the replacement's id from the caller's by this rule, so a caller that repeats its request gets the
        // same replacement permit.
        self.derived += 1;
        // Leave room for the suffix, because a request id may have at most 128 bytes.
        let prefix: String = self.first_id.chars().take(120).collect();
        format!("{prefix}+{}", self.derived)
    }
}

/// The cluster queues a request for at most one hour, so the client resends the request if its caller wants to wait longer.
/// Returns the delay before resending it after `error`, or `None` if it must not be resent.
fn delay_before_requeue(
    acquire: &Acquire,
    error: &Error,
    requeue_count: u32,
    began: SleepAwareInstant,
) -> Option<Duration> {
    let wait = acquire.wait?;
    if wait <= WAIT_MAX || !is_retryable(error) {
        return None;
    }
    let delay = retry_delay(error, requeue_count);
    if began.elapsed() + delay < wait { Some(delay) } else { None }
}

/// Until when a granted permit can be handed to its caller. A permit whose lease has ended on its way is already too late.
/// `None` if the decision cannot expire: it is not a permit, or the permit has no deadline for sending its call.
fn handover_deadline(decision: &Result<Coalesced, Error>) -> Option<Expiry> {
    match decision {
        Ok(Coalesced::Permit(permit)) if !permit.is_held() => {
            Some(SleepAwareInstant::now().expiry_after(Duration::ZERO))
        }
        Ok(Coalesced::Permit(permit)) => permit.dispatch_until(),
        _ => None,
    }
}
