//! Frees the slots of a call whose caller hangs up while the vendor is working on it.
//!
//! A vendor usually finishes such a call, so only its response shows when the slots are free. The proxy waits for that response in
//! the background. Without one, the slots stay taken until the lease ends.

use std::{future::pending, iter::once, mem, pin::Pin};

use http::{Response, StatusCode};
use hyper::{body::Incoming, client::conn::TrySendError};
use tokio::{runtime::Handle, time::timeout};
use tollgate_client::{Answer, Outcome, Permit};

use super::Ticket;
use crate::body::Buffered;

type VendorResponse =
    Pin<Box<dyn Future<Output = Result<Response<Incoming>, TrySendError<http::Request<Buffered>>>> + Send>>;

/// A request that was sent to the vendor. If this guard is dropped before [`end`](InFlight::end), the caller has hung up.
pub struct InFlight<'t> {
    pub ticket: &'t mut Ticket,
    pub response: VendorResponse,
    /// Whether the request can finish without its caller, because its whole body is in memory.
    pub outlives_caller: bool,
}

impl InFlight<'_> {
    /// Records that the vendor has responded, or that the proxy has stopped the request.
    pub fn end(mut self) {
        self.outlives_caller = false;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if self.outlives_caller && self.ticket.is_left_to_its_lease() {
            self.ticket.release_after(mem::replace(&mut self.response, Box::pin(pending())));
        }
    }
}

impl Ticket {
    /// Stops renewing the call's permits, and releases them if the vendor responds before the lease ends.
    fn release_after(&mut self, response: VendorResponse) {
        let (Ok(runtime), Some(permit)) = (Handle::try_current(), self.permit.as_ref()) else { return };
        let lease = permit.held_for_another().unwrap_or_default();
        let permits =
            once(&mut self.permit).chain(self.earlier_groups.iter_mut().map(|group| &mut group.permit));
        let ids: Vec<_> = permits.filter_map(Option::take).map(Permit::detach).collect();
        let client = self.instance.upstream.context.client.clone();
        let vendor = self.vendor.clone();
        runtime.spawn(async move {
            let Ok(Ok(response)) = timeout(lease, response).await else { return };
            // Other errors are not reported, because only their bodies show whether the vendor or the call is to blame.
            let outcome = match response.status() {
                StatusCode::TOO_MANY_REQUESTS => Outcome::Throttled,
                status if status.is_success() => Outcome::Ok,
                _ => Outcome::Unknown,
            };
            let mut answer =
                (outcome != Outcome::Unknown).then(|| Answer::of(response.status(), response.headers()));
            for id in ids {
                match answer.take() {
                    Some(answer) => client.release(id).outcome(outcome).answer(&vendor, answer).detach(),
                    None => client.release(id).outcome(Outcome::Unknown).detach(),
                }
            }
        });
    }
}
