//! The state of one undecided request on a permit stream.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff};
use tokio::{sync::oneshot, time::Instant};
use tollgate_proto::v1::{self, stream_call};

use crate::{
    acquire::{coalesced::Coalesced, decide::prepare_try, request::Acquire},
    clock::SleepAwareInstant,
    duration::to_wire,
    error::Error,
    transport::{retry_budget::BACKOFF, try_error::TryError},
};

/// How much shorter the server's timeout is than the client's, so that the server's response arrives before
/// the client gives up.
const SERVER_TIMEOUT_MARGIN: Duration = Duration::from_millis(100);

/// A permit request that the cluster has not decided yet.
pub(super) struct OpenStreamCall {
    pub(super) acquire: Acquire,
    /// When the request began to wait.
    pub(super) requested_at: SleepAwareInstant,
    /// The time from `requested_at` until the latest try was sent.
    pub(super) waited_for: Duration,
    /// The deadline for all tries, including the wait in the cluster's queue.
    pub(super) ends_at: Instant,
    pub(super) tries: u32,
    pub(super) backoff: ExponentialBackoff,
    /// The request has been sent on the current stream and awaits its response.
    pub(super) is_sent: bool,
    /// True if the response to an earlier try was lost. This says nothing about the try in flight.
    pub(super) earlier_try_may_be_granted: bool,
    pub(super) reply: oneshot::Sender<Result<Coalesced, Error>>,
}

impl OpenStreamCall {
    pub(super) fn new(
        acquire: Acquire,
        requested_at: SleepAwareInstant,
        ends_at: Instant,
        reply: oneshot::Sender<Result<Coalesced, Error>>,
    ) -> OpenStreamCall {
        let backoff = BACKOFF.build();
        OpenStreamCall {
            requested_at,
            waited_for: Duration::ZERO,
            ends_at,
            tries: acquire.tries_before,
            acquire,
            backoff,
            is_sent: false,
            earlier_try_may_be_granted: false,
            reply,
        }
    }

    /// Counts a new try, marks the request as sent, and returns the message to send. The timeout that the
    /// message gives the server ends slightly before the caller's deadline.
    pub(super) fn next_try(&mut self, id: u64) -> v1::StreamCall {
        self.tries += 1;
        self.is_sent = true;
        let left = self.ends_at.saturating_duration_since(Instant::now());
        // Subtract the margin, but leave the server at least half of the time, and never a timeout of zero.
        let timeout = left.saturating_sub(SERVER_TIMEOUT_MARGIN).max(left / 2).max(Duration::from_nanos(1));
        let continues_earlier_wait = self.tries > 1 || self.acquire.waits_since.is_some();
        if continues_earlier_wait {
            self.waited_for = self.requested_at.elapsed_awake();
        }
        let request = prepare_try(self.acquire.request.clone(), self.tries, self.waited_for);
        let call = Some(stream_call::Call::Acquire(request));
        v1::StreamCall { id, call, timeout: Some(to_wire(timeout)) }
    }

    /// Fails the request, and sends the error to the waiting caller.
    pub(super) fn fail(self, try_error: TryError) {
        let had_no_effect = !self.earlier_try_may_be_granted;
        let error = try_error.into_error(had_no_effect).with_request_id(&self.acquire.request.request_id);
        // If the receiver is gone, the caller has given up.
        let _ = self.reply.send(Err(error));
    }
}

/// Builds the number that matches the `n`-th permit request on a stream to its response. This is not the
/// request id. The number increases with `n`, and its lowest bit stores `has_generated_id`: whether the
/// client, not the user, generated the request id. The flag travels in the number because it is needed for a
/// response that arrives after its request was cancelled and forgotten.
pub(super) fn stream_call_id(n: u64, has_generated_id: bool) -> u64 {
    (n << 1) | u64::from(has_generated_id)
}

/// Reads the flag in the lowest bit of a request's number on the stream: whether the client, not the user,
/// generated its request id. If so, no other caller knows that id, so no other caller can hold the request's
/// permit.
pub(super) fn has_generated_id(number: u64) -> bool {
    number & 1 == 1
}
