//! One request of a stream, from when it is asked until it is decided.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff};
use tokio::{sync::oneshot, time::Instant};
use tollgate_proto::v1::{self, stream_call};

use crate::{
    acquire::{coalesced::Coalesced, decide::numbered, request::Acquire},
    clock::SleepAwareInstant,
    duration::to_wire,
    error::Error,
    transport::{attempt::BACKOFF, fault::Fault},
};

/// How much earlier than the client the server gives up, so that its answer is the one that counts.
const MARGIN: Duration = Duration::from_millis(100);

/// A request that is not decided.
pub(super) struct OpenCall {
    pub(super) acquire: Acquire,
    pub(super) asked_at: SleepAwareInstant,
    /// From then until the last try.
    pub(super) waited_for: Duration,
    pub(super) ends_at: Instant,
    pub(super) tries: u32,
    pub(super) backoff: ExponentialBackoff,
    /// It is on the stream that is open now.
    pub(super) is_sent: bool,
    /// No try so far can have taken effect, besides one that is sent.
    pub(super) is_certain: bool,
    pub(super) reply: oneshot::Sender<Result<Coalesced, Error>>,
}

impl OpenCall {
    pub(super) fn new(
        acquire: Acquire,
        asked_at: SleepAwareInstant,
        ends_at: Instant,
        reply: oneshot::Sender<Result<Coalesced, Error>>,
    ) -> OpenCall {
        let backoff = BACKOFF.build();
        OpenCall {
            asked_at,
            waited_for: Duration::ZERO,
            ends_at,
            tries: acquire.tries_before,
            acquire,
            backoff,
            is_sent: false,
            is_certain: true,
            reply,
        }
    }

    /// The next try. The server gives up a little before the caller does.
    pub(super) fn next_try(&mut self, id: u64) -> v1::StreamCall {
        self.tries += 1;
        self.is_sent = true;
        let left = self.ends_at.saturating_duration_since(Instant::now());
        let timeout = left.saturating_sub(MARGIN).max(left / 2).max(Duration::from_nanos(1));
        if self.tries > 1 || self.acquire.waits_since.is_some() {
            self.waited_for = self.asked_at.elapsed();
        }
        let request = numbered(self.acquire.request.clone(), self.tries, self.waited_for);
        let call = Some(stream_call::Call::Acquire(request));
        v1::StreamCall { id, call, timeout: Some(to_wire(timeout)) }
    }

    /// Sends the waiting caller the reason why there is no answer.
    pub(super) fn fail(self, fault: Fault) {
        let error = fault.into_error(self.is_certain).with_request_id(&self.acquire.request.request_id);
        // If the receiver is gone, the caller has given up.
        let _ = self.reply.send(Err(error));
    }
}

/// The number of the n-th request on its stream. It rises with n, and tells whether the request id was made here.
pub(super) fn number(n: u64, own_id: bool) -> u64 {
    (n << 1) | u64::from(own_id)
}

/// Whether nobody else can know the request id of the request with this number.
pub(super) fn is_own(number: u64) -> bool {
    number & 1 == 1
}
