//! Drains the body of a request that got its response before the body was read (RFC 9112, 9.6).
//!
//! Many HTTP/1 clients send the whole body before they read. If the proxy closed the connection, they would
//! see a broken pipe instead of the response.

use std::{
    mem,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Version};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::{runtime::Handle, time::timeout};
use tollgate_net::BoxError;

use super::{body::Body, headers::expects_continue};

/// How long the proxy drains a body in total, and how long it waits for each chunk.
const LINGER_MAX: Duration = Duration::from_secs(60);
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The proxy need not drain an unread request body up to this size. Such a body arrives together with the
/// headers, and the HTTP library (hyper) discards it.
const SMALL_BYTES: u64 = 1 << 10;

struct LingeringBody {
    body: Body,
    /// Whether the caller is expected to send more of the body. False after the body's end, and while the
    /// caller waits for `100 Continue`.
    is_more_coming: bool,
}

/// Wraps the request's body, so that any unread data is read and discarded when the body is dropped.
pub fn linger(request: Request<Body>) -> Request<Body> {
    let is_small = request.body().size_hint().upper().is_some_and(|length| length <= SMALL_BYTES);
    // HTTP/2 can end one request without closing the connection.
    if is_small || request.version() >= Version::HTTP_2 {
        return request;
    }
    let is_more_coming = !expects_continue(request.headers());
    request.map(|body| LingeringBody { body, is_more_coming }.boxed_unsync())
}

impl http_body::Body for LingeringBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        // Polling makes hyper send `100 Continue`, so from now on data comes until the body ends.
        let has_ended = matches!(frame, Poll::Ready(None | Some(Err(_)))) || self.body.is_end_stream();
        self.is_more_coming = !has_ended;
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for LingeringBody {
    fn drop(&mut self) {
        if self.is_more_coming
            && let Ok(runtime) = Handle::try_current()
        {
            let mut body = mem::take(&mut self.body);
            let discard =
                async move { while let Ok(Some(Ok(_frame))) = timeout(SILENCE_MAX, body.frame()).await {} };
            runtime.spawn(timeout(LINGER_MAX, discard));
        }
    }
}
