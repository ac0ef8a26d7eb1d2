//! Wraps the responses and errors of a `tower` service in types that implement [`Observe`], so that the retry
//! loop can classify them.

use std::{any::Any, error::Error, sync::Arc};

use crate::{
    call::{Observation, Observe, is_refused_connection},
    permit::slot_guard::SlotGuard,
};

/// The functions with which the layer inspects a response.
pub(super) struct ResponseReader<Response> {
    /// Reads the outcome of a call.
    pub(super) read: ReadFn<Response>,
    /// Passes the call's slots to the response. See [`Observe::hold`].
    pub(super) hold: HoldFn<Response>,
}

type ReadFn<Response> = Arc<dyn Fn(&Response) -> Observation + Send + Sync>;
type HoldFn<Response> = fn(&mut Response, SlotGuard) -> Option<SlotGuard>;

impl<Response> Clone for ResponseReader<Response> {
    fn clone(&self) -> ResponseReader<Response> {
        ResponseReader { read: self.read.clone(), hold: self.hold }
    }
}

/// A response of the inner service, with the functions that inspect it.
pub(super) struct ServiceResponse<Response> {
    pub(super) response: Response,
    pub(super) reader: ResponseReader<Response>,
}

impl<Response> Observe for ServiceResponse<Response> {
    fn observe(&self) -> Observation {
        (self.reader.read)(&self.response)
    }

    fn hold(&mut self, slots: SlotGuard) -> Option<SlotGuard> {
        (self.reader.hold)(&mut self.response, slots)
    }
}

/// An error of the inner service. An error of a concrete type classifies itself.
///
/// A boxed error is normally classified with caution, because it may come from other work than the vendor
/// call. But the inner service only calls the vendor. So if the outcome is in doubt, a refused connection
/// counts as `Unreached`, and any other cause as `Unanswered`.
pub(super) struct ServiceError<E>(pub(super) E);

impl<E: Observe + 'static> Observe for ServiceError<E> {
    fn observe(&self) -> Observation {
        // Rust cannot specialise this impl for boxed errors, so check the type at run time.
        let boxed = (&self.0 as &dyn Any).downcast_ref::<Box<dyn Error + Send + Sync>>();
        let observation = self.0.observe();
        let Some(error) = boxed else { return observation };
        // Keep a definite classification. Only `Unanswered` and `Inconclusive` are refined below.
        if !observation.may_be_in_flight() {
            return observation;
        }
        if is_refused_connection(error.as_ref()) { Observation::Unreached } else { Observation::Unanswered }
    }
}
