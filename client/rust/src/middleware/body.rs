//! Replaces the body of a reqwest response, for example to put back the bytes that the middleware has read.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use reqwest::{Body, Response, ResponseBuilderExt};
use reqwest_middleware::Error;

/// Rebuilds the response with the bytes already read (`start`) in front of the rest of its body, as if
/// nothing had been read.
pub(super) fn put_back(
    start: Vec<u8>,
    error: Option<reqwest::Error>,
    response: Response,
) -> reqwest_middleware::Result<Response> {
    let rejoined = |rest| Body::wrap(Rejoined { start: Some(start.into()), error, rest });
    with_body(response, rejoined).map_err(Error::middleware)
}

/// Replaces the response's body with `body(old_body)`, and keeps its URL.
pub(super) fn with_body(response: Response, body: impl FnOnce(Body) -> Body) -> http::Result<Response> {
    // reqwest keeps the URL in a private extension, which only a response builder can create.
    let (parts_with_url, ()) =
        http::response::Builder::new().url(response.url().clone()).body(())?.into_parts();
    let (mut parts, rest) = http::Response::<Body>::from(response).into_parts();
    parts.extensions.extend(parts_with_url.extensions);
    Ok(http::Response::from_parts(parts, body(rest)).into())
}

/// A body that replays the bytes that were already read, and then continues with the rest.
struct Rejoined {
    start: Option<Bytes>,
    /// The error that interrupted the reading of the first bytes. It is returned after the bytes in `start`.
    error: Option<reqwest::Error>,
    rest: Body,
}

impl http_body::Body for Rejoined {
    type Data = Bytes;
    type Error = reqwest::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, reqwest::Error>>> {
        if let Some(start) = self.start.take_if(|start| !start.is_empty()) {
            return Poll::Ready(Some(Ok(Frame::data(start))));
        }
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        http_body::Body::poll_frame(Pin::new(&mut self.rest), context)
    }

    fn is_end_stream(&self) -> bool {
        let is_start_replayed = self.start.as_ref().is_none_or(Bytes::is_empty) && self.error.is_none();
        is_start_replayed && http_body::Body::is_end_stream(&self.rest)
    }

    fn size_hint(&self) -> SizeHint {
        let read = self.start.as_ref().map_or(0, |start| start.len() as u64);
        let rest = http_body::Body::size_hint(&self.rest);
        let mut whole = SizeHint::new();
        whole.set_lower(rest.lower() + read);
        if let Some(upper) = rest.upper() {
            whole.set_upper(upper + read);
        }
        whole
    }
}
