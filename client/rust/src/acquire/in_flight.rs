//! A guard that releases the permits that were granted to requests which were cancelled in flight.

use crate::acquire::{give_back::refund_if_granted, request::Acquire};

/// A guard for permit requests in flight. If the caller drops it before it is
/// [disarmed](InFlightGuard::disarm), any permits that the cluster granted are released unused. The cluster's
/// response may be on its way, or lost with a connection.
pub(crate) struct InFlightGuard<'a> {
    requests: &'a [Acquire],
    /// The number of the last try that was sent. Zero means that dropping the guard releases nothing: either
    /// no try was sent, or the guard was disarmed.
    tries: u32,
}

impl<'a> InFlightGuard<'a> {
    /// Guards requests that are about to be sent.
    pub(crate) fn new(requests: &'a [Acquire]) -> InFlightGuard<'a> {
        InFlightGuard { requests, tries: 0 }
    }

    /// Guards a request whose last try got no response, so that it may have been granted a permit.
    pub(crate) fn after_unknown_outcome(request: &'a Acquire) -> InFlightGuard<'a> {
        InFlightGuard { requests: std::slice::from_ref(request), tries: request.tries_before.max(1) }
    }

    /// Records that a try was sent.
    pub(crate) fn record_try(&mut self, try_number: u32) {
        self.tries = try_number;
    }

    /// Disarms the guard, so that dropping it releases nothing. Either the cluster has responded, or the
    /// caller knows the request id and can check for a grant itself.
    pub(crate) fn disarm(mut self) {
        self.tries = 0;
    }
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        if self.tries == 0 {
            return;
        }
        // Skip requests whose id the caller chose: the caller may repeat such a request, and must then get
        // the same permit.
        for Acquire { client, request, options, .. } in self.requests {
            if options.has_generated_id {
                refund_if_granted(client, request, self.tries);
            }
        }
    }
}
