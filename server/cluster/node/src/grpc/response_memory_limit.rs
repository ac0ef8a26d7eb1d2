//! Bounds the memory of large responses that clients do not read.
//!
//! A page of resources, or a resource's usage, takes up to 2 MiB and stays in memory until the client has
//! read it. A connection can have 16,384 streams. A client that sends a request on each and opens no
//! flow-control window would hold gigabytes, while still acknowledging every ping. So the number of such
//! responses in flight is limited: a further call waits briefly, then fails as overloaded. A response that is
//! not read in time is dropped, so that one client cannot block the others.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf, Bytes};
use http::{Request, Response};
use http_body::{Body as _, Frame};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, body::Body, server::NamedService};
use tower::Service;

use crate::status::ApiError;

/// Maximum number of large responses in flight.
const RESPONSES_MAX: usize = 32;

/// How long a call waits before it fails as overloaded, if the node already holds the maximum number of large
/// unsent responses.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a client may take to read a response. Any usable link transfers 2 MiB in less time.
const READ_MAX: Duration = Duration::from_secs(20);

/// A response is passed to the connection in chunks of at most this size. The node can free a response that
/// the client does not read, but not the chunk that the connection already holds, so chunks are small.
const CHUNK_BYTES: usize = 16 << 10;

/// Wraps a service whose responses may be large, and limits how many are in memory.
#[derive(Clone)]
pub struct ResponseMemoryLimit<S> {
    service: S,
    slots: Arc<Semaphore>,
}

impl<S> ResponseMemoryLimit<S> {
    /// Wraps `service`.
    pub fn new(service: S) -> ResponseMemoryLimit<S> {
        ResponseMemoryLimit { service, slots: Arc::new(Semaphore::new(RESPONSES_MAX)) }
    }
}

impl<S: NamedService> NamedService for ResponseMemoryLimit<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for ResponseMemoryLimit<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let slots = self.slots.clone();
        // tonic's services are always ready, so a clone need not be polled for readiness again.
        let mut service = self.service.clone();
        Box::pin(async move {
            let Ok(Ok(slot)) = timeout(SLOT_WAIT_MAX, slots.acquire_owned()).await else {
                return Ok(ApiError::too_many_large_responses(RESPONSES_MAX).into_status().into_http());
            };
            let response = service.call(request).await?;
            Ok(response.map(|body| Body::new(ResponseBody::new(body, slot))))
        })
    }
}

/// The part of a response that the client has not read yet.
struct UnreadBody {
    body: Body,
    /// The unsent remainder of the last data frame of `body`.
    rest_of_frame: Bytes,
    _slot: OwnedSemaphorePermit,
}

impl UnreadBody {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.rest_of_frame.has_remaining() {
            return Poll::Ready(Some(Ok(self.next_chunk())));
        }
        Pin::new(&mut self.body).poll_frame(context).map_ok(|frame| match frame.into_data() {
            Ok(data) => {
                self.rest_of_frame = data;
                self.next_chunk()
            }
            Err(trailers) => trailers,
        })
    }

    /// Returns the next chunk as a copy. A slice would keep the whole response buffer alive in the
    /// connection.
    fn next_chunk(&mut self) -> Frame<Bytes> {
        let chunk_bytes = self.rest_of_frame.len().min(CHUNK_BYTES);
        Frame::data(self.rest_of_frame.copy_to_bytes(chunk_bytes).to_vec().into())
    }
}

/// The body of a response that the client is reading. After [`READ_MAX`] the unread part is dropped.
struct ResponseBody {
    /// `None` once the time for reading has run out.
    unread: Arc<Mutex<Option<UnreadBody>>>,
    // A separate task enforces the deadline, because a body is not polled while the client does not read.
    _deadline: AbortOnDropHandle<()>,
}

impl ResponseBody {
    fn new(body: Body, slot: OwnedSemaphorePermit) -> ResponseBody {
        let unread =
            Arc::new(Mutex::new(Some(UnreadBody { body, rest_of_frame: Bytes::new(), _slot: slot })));
        let to_expire = unread.clone();
        let deadline = tokio::spawn(async move {
            sleep(READ_MAX).await;
            to_expire.lock().take();
        });
        ResponseBody { unread, _deadline: AbortOnDropHandle::new(deadline) }
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.unread.lock().as_mut() {
            Some(unread) => unread.poll(context),
            None => Poll::Ready(Some(Err(Status::deadline_exceeded(
                "the client did not read the response in time",
            )))),
        }
    }

    fn is_end_stream(&self) -> bool {
        let is_fully_read =
            |unread: &UnreadBody| !unread.rest_of_frame.has_remaining() && unread.body.is_end_stream();
        self.unread.lock().as_ref().is_some_and(is_fully_read)
    }
}
