//! In whose name a request is served.
//!
//! The bearer belongs to the task that serves the request, and not to the arguments of some twenty functions: a service that forgot to
//! pass it on would do for everybody what only some may do.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use http::Response;
use http_body::{Frame, SizeHint};
use tokio::task_local;
use tollgate_limiter::{Token, TokenId};
use tollgate_replica::call::Call;
use tonic::body::Body;

task_local! {
    static BEARER: Arc<Bearer>;
}

/// A caller that has presented a token.
#[derive(Clone, Debug)]
pub struct Bearer {
    /// The token's id.
    pub id: TokenId,
    /// The id of its team.
    pub team: TokenId,
    /// The token.
    pub token: Token,
}

impl Bearer {
    /// Whether they may read whatever there is.
    pub fn reads_everything(&self) -> bool {
        self.token.permissions.reading && self.token.covers_everything()
    }

    /// Whether they may change whatever there is.
    pub fn administers_everything(&self) -> bool {
        self.token.permissions.administration && self.token.covers_everything()
    }
}

/// Whether the current request comes from somebody who may not read everything.
pub fn is_restricted() -> bool {
    BEARER.try_with(|bearer| !bearer.reads_everything()).unwrap_or(false)
}

/// The token of the current request's bearer, if it was sent with one.
pub fn token() -> Option<TokenId> {
    BEARER.try_with(|bearer| bearer.id).ok()
}

/// The team of that token.
pub fn team() -> Option<TokenId> {
    BEARER.try_with(|bearer| bearer.team).ok()
}

/// That bearer.
pub fn current() -> Option<Arc<Bearer>> {
    BEARER.try_with(Arc::clone).ok()
}

/// The call in the name of the current request's bearer.
pub fn in_their_name(call: Call) -> Call {
    match token() {
        Some(token) => Call::OfToken { token, call: Box::new(call) },
        None => call,
    }
}

/// Serves a request for the bearer whose response is complete.
pub async fn serve_at_once<T>(bearer: Arc<Bearer>, served: impl Future<Output = T>) -> T {
    BEARER.scope(bearer, served).await
}

/// Serves a request for the bearer, and lets the response be read in the same name: that of a stream makes calls, too.
pub async fn serve<E>(
    bearer: Arc<Bearer>,
    served: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    let response = BEARER.scope(bearer.clone(), served).await?;
    Ok(response.map(|body| Body::new(BearersBody { body, bearer })))
}

struct BearersBody {
    body: Body,
    bearer: Arc<Bearer>,
}

impl http_body::Body for BearersBody {
    type Data = bytes::Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<bytes::Bytes>, tonic::Status>>> {
        let this = self.get_mut();
        BEARER.sync_scope(this.bearer.clone(), || Pin::new(&mut this.body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
