//! Tracks the bearer of the current request: the caller that presented a token.
//!
//! The bearer is stored in a task-local instead of being passed through some twenty functions. A service that forgot to pass it on
//! would skip authorization.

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
use tollgate_replica::call::{Call, ReplicaError};
use tonic::body::Body;

task_local! {
    static BEARER: Arc<Bearer>;
}

/// A caller that has presented a token.
#[derive(Clone, Debug)]
pub struct Bearer {
    /// The token's id.
    pub id: TokenId,
    /// The id of the token's team: a group of tokens that share their permits, results, request ids and quota.
    pub team: TokenId,
    /// The token's definition, including its permissions.
    pub token: Token,
}

impl Bearer {
    /// Whether the token has read permission on all resources.
    pub fn reads_everything(&self) -> bool {
        self.token.permissions.reading && self.token.covers_everything()
    }

    /// Whether the token has administration permission on all resources.
    pub fn administers_everything(&self) -> bool {
        self.token.permissions.administration && self.token.covers_everything()
    }
}

/// Whether the current request has a token that may not read all resources.
pub fn is_restricted() -> bool {
    BEARER.try_with(|bearer| !bearer.reads_everything()).unwrap_or(false)
}

/// The id of the current request's token, if it has a token.
pub fn token() -> Option<TokenId> {
    BEARER.try_with(|bearer| bearer.id).ok()
}

/// Returns the team of the current request's access token. Tokens of the same team share their permits, their stored vendor call
/// results and their quota.
pub fn team() -> Option<TokenId> {
    BEARER.try_with(|bearer| bearer.team).ok()
}

/// The token that the current request presented, with its id and permissions. `None` if the request has no token.
pub fn current() -> Option<Arc<Bearer>> {
    BEARER.try_with(Arc::clone).ok()
}

/// Attaches the current request's token to the call, so that the leader checks the token's permissions.
pub fn with_current_token(call: Call) -> Call {
    match token() {
        Some(token) => Call::OfToken { token, call: Box::new(call) },
        None => call,
    }
}

/// Runs the future `handler`, so that every call it sends to the leader carries the token of `bearer`. Use it for responses that
/// are not streamed.
pub async fn serve_unary<T>(bearer: Arc<Bearer>, handler: impl Future<Output = T>) -> T {
    BEARER.scope(bearer, handler).await
}

/// Runs the future `handler`, so that every call it sends to the leader carries the token of `bearer`. The token also stays set
/// while the response body is polled, because a streamed body sends calls to the leader too.
pub async fn serve<E>(
    bearer: Arc<Bearer>,
    handler: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    let response = BEARER.scope(bearer.clone(), handler).await?;
    Ok(response.map(|body| Body::new(BodyWithBearer { body, bearer })))
}

/// Runs `work` without the current request's token, for a read that the node needs but that the token may not allow.
pub async fn without_token<T: Send + 'static>(
    work: impl Future<Output = Result<T, ReplicaError>> + Send + 'static,
) -> Result<T, ReplicaError> {
    // A new task inherits no task-locals. It is cancelled only when the node stops.
    tokio::spawn(work).await.unwrap_or(Err(ReplicaError::ShuttingDown))
}

struct BodyWithBearer {
    body: Body,
    bearer: Arc<Bearer>,
}

impl http_body::Body for BodyWithBearer {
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
