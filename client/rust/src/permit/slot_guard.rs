//! Slots that are held for as long as the vendor is at work on a call: until the body of its response has ended.

use std::{
    fmt,
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Buf;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::{runtime::Handle, time::timeout};
use tollgate_proto::v1::Outcome;

use crate::{answer::Spent, debug::debug, error::Unusable, permit::Permit};

/// How long, and how much, is read of a body that was dropped before its end. Most vendors do not notice that their caller hangs up, so only the
/// end of the body tells when they are done. Beyond this, the connection is closed.
const READ_ON_FOR: Duration = Duration::from_secs(5);
const READ_ON_BYTES: usize = 1 << 20;

/// Holds the slots of a call that has an answer which is still to be read; dropping it frees them. An [`Observe`](crate::Observe) of
/// your own may [take one](crate::Observe::hold).
#[must_use = "dropping it frees the slots"]
pub struct SlotGuard {
    /// None: it is somebody else's to free them.
    permit: Option<Arc<Permit>>,
    outcome: Outcome,
    spent: Spent,
}

impl SlotGuard {
    pub(crate) fn new(permit: Arc<Permit>, outcome: Outcome, spent: Spent) -> SlotGuard {
        SlotGuard { permit: Some(permit), outcome, spent }
    }

    /// Leaves the slots to somebody else.
    pub(crate) fn disarm(mut self) {
        self.permit = None;
    }

    /// The caller stopped reading the answer, and the vendor may be at work on it: the slots are left to their lease, unless the
    /// limiter [says otherwise](crate::Unanswered).
    fn abandon(self) {
        if self.permit.as_ref().is_some_and(|permit| permit.is_left_to_its_lease()) {
            self.disarm();
        }
    }

    /// A body that holds the slots until it has ended. If their lease is lost before, it fails.
    pub fn until_end_of<B: Body + Unpin + Send + 'static>(self, body: B) -> HeldBody<B> {
        let slots = (!body.is_end_stream()).then(|| Held::new(self));
        HeldBody { body: Some(body), slots, given: Given::default(), read_on }
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        if let Some(permit) = self.permit.take() {
            permit.grant.end_as(self.outcome, mem::take(&mut self.spent));
        }
    }
}

impl fmt::Debug for SlotGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SlotGuard").field(&self.permit).finish()
    }
}

/// Where a response passes slots on to its body.
#[derive(Clone, Default)]
struct Given(Arc<Mutex<Option<SlotGuard>>>);

/// The body of a response that holds the slots of its call until it has ended. Clients of HTTP hand out a response when its headers are there,
/// and the vendor may stream for minutes after them.
///
/// You may drop it unread: its rest is read in the background, up to 1 MiB and for 5 s, so that the slots are free when the vendor is done. Of a
/// body that goes on for longer, or whose connection breaks, the slots are as those of a call that was [not answered](crate::Unanswered).
///
/// A [`reqwest::Response`](https://docs.rs/reqwest) holds them by itself. For whatever else makes an `http::Response`, wrap it:
///
/// ```
/// # use tollgate_client::{CallRules, HeldBody, PermitLayer};
/// # use tower::{ServiceBuilder, service_fn};
/// # type Body = http_body_util::Full<bytes::Bytes>;
/// # fn example(rules: CallRules<http::Request<()>>) {
/// # let client = service_fn(|_: http::Request<()>| async { Ok::<_, tollgate_client::Answer>(http::Response::new(Body::default())) });
/// let service = ServiceBuilder::new().layer(PermitLayer::new(rules)).map_response(HeldBody::of).service(client);
/// # drop(service);
/// # }
/// ```
pub struct HeldBody<B> {
    /// None: it was dropped.
    body: Option<B>,
    slots: Option<Held>,
    given: Given,
    read_on: fn(B, Held),
}

/// Slots, and what tells that they are lost.
struct Held {
    slots: Option<SlotGuard>,
    lost: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

impl Held {
    fn new(slots: SlotGuard) -> Held {
        let permit = slots.permit.clone();
        let lost = async move {
            match permit {
                Some(permit) => permit.lost().await,
                None => std::future::pending().await,
            }
        };
        Held { slots: Some(slots), lost: Box::pin(lost) }
    }

    /// The vendor is done.
    fn free(mut self) {
        self.slots = None;
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(slots) = self.slots.take() {
            slots.abandon();
        }
    }
}

impl<B: Body + Unpin + Send + 'static> HeldBody<B> {
    /// A response whose body holds the slots of its call, once a [`Limiter`](crate::Limiter) or a layer gives them to it.
    pub fn of(response: http::Response<B>) -> http::Response<HeldBody<B>> {
        let given = Given::default();
        let is_whole = response.body().is_end_stream();
        let mut response =
            response.map(|body| HeldBody { body: Some(body), slots: None, given: given.clone(), read_on });
        if !is_whole {
            response.extensions_mut().insert(given);
        }
        response
    }
}

/// Reads the rest of a body that nobody wants.
fn read_on<B: Body + Unpin + Send + 'static>(mut body: B, held: Held) {
    let Some(permit) = held.slots.as_ref().and_then(|slots| slots.permit.clone()) else { return };
    let open = permit.grant.client.background().open();
    let reading = async move {
        let mut left = READ_ON_BYTES;
        while left > 0 {
            match poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
                Some(Ok(frame)) => left = left.saturating_sub(frame.data_ref().map_or(0, Buf::remaining)),
                Some(Err(_)) => return,
                None => return held.free(),
            }
        }
    };
    // Where its connection lives, if that is known.
    let runtime = Handle::try_current().unwrap_or_else(|_| permit.grant.client.runtimes().returning.clone());
    runtime.spawn(async move {
        let _ = timeout(READ_ON_FOR, reading).await;
        drop(open);
    });
}

impl<B> Drop for HeldBody<B> {
    fn drop(&mut self) {
        let given = self.given.0.lock().take().map(Held::new);
        if let (Some(body), Some(held)) = (self.body.take(), given.or(self.slots.take())) {
            (self.read_on)(body, held);
        }
    }
}

/// Gives the slots to the response, if its body can hold them.
pub(crate) fn give_to<B>(response: &mut http::Response<B>, slots: SlotGuard) -> Option<SlotGuard> {
    let Some(Given(given)) = response.extensions_mut().remove::<Given>() else { return Some(slots) };
    *given.lock() = Some(slots);
    None
}

impl<B: Body<Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Unpin> Body for HeldBody<B> {
    type Data = B::Data;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, Self::Error>>> {
        let given = self.given.0.lock().take();
        if let Some(given) = given {
            self.slots = Some(Held::new(given));
        }
        let HeldBody { body: Some(body), slots, .. } = &mut *self else { return Poll::Ready(None) };
        let polled = Pin::new(&mut *body).poll_frame(context);
        match &polled {
            Poll::Ready(Some(Err(_))) => *slots = None,
            Poll::Ready(None) => slots.take().into_iter().for_each(Held::free),
            _ if body.is_end_stream() => slots.take().into_iter().for_each(Held::free),
            _ => {}
        }
        if let Some(held) = slots
            && held.lost.as_mut().poll(context).is_ready()
        {
            *slots = None;
            return Poll::Ready(Some(Err(Unusable::LeaseLost.into())));
        }
        polled.map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

debug!(HeldBody<B> {});
