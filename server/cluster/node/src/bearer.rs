//! Tracks the bearer of the current request: the caller that presented a token.
//!
//! The bearer is stored in a task-local instead of being passed through some twenty functions. Code that runs
//! outside a request, such as a task that a service has spawned, has no rights unless it asks for them with
//! [`as_node`].

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, LazyLock},
    task::{Context, Poll},
};

use http::Response;
use http_body::{Frame, SizeHint};
use tokio::task_local;
use tollgate_limiter::{Credential, Permissions, SecretHash, Token, TokenId, TokenName};
use tollgate_replica::call::Call;
use tonic::body::Body;

task_local! {
    /// `None` for a caller with all rights: the administrator, or anyone at a node that requires no tokens.
    static BEARER: Option<Arc<Bearer>>;
}

/// The bearer outside a request. Token ids begin at 1, so the leader refuses all its calls.
static NOBODY: LazyLock<Arc<Bearer>> = LazyLock::new(|| {
    let token = Token {
        name: TokenName::new("nobody").expect("it is a valid name"),
        proof: Credential::Secret(SecretHash([0; 32])),
        permissions: Permissions::default(),
        resources: Vec::new(),
        consumers: Vec::new(),
        ends_at: None,
        share_percent: 1,
        team: None,
    };
    Arc::new(Bearer { id: TokenId(0), team: TokenId(0), token })
});

/// A caller that has presented a token.
#[derive(Clone, Debug)]
pub struct Bearer {
    /// The token's id.
    pub id: TokenId,
    /// The id of the token's team.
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
    current().is_some_and(|bearer| !bearer.reads_everything())
}

/// The id of the current request's token. `None` if the caller has all rights.
pub fn token() -> Option<TokenId> {
    current().map(|bearer| bearer.id)
}

/// Returns the team of the current request's access token. Tokens of the same team share their permits, their
/// stored vendor call results and their quota.
pub fn team() -> Option<TokenId> {
    BEARER.try_with(|bearer| Some(bearer.as_ref()?.team)).ok()?
}

/// The token that the current request presented, with its id and permissions. `None` if the caller has all
/// rights.
pub fn current() -> Option<Arc<Bearer>> {
    BEARER.try_with(Option::clone).unwrap_or_else(|_| Some(NOBODY.clone()))
}

/// Attaches the current request's token to the call, so that the leader checks the token's permissions.
pub fn with_current_token(call: Call) -> Call {
    match token() {
        Some(token) => Call::OfToken { token, call: Box::new(call) },
        None => call,
    }
}

/// Runs the future `handler`, so that every call it sends to the leader carries the token of `bearer`. Use it
/// for responses that are not streamed.
pub fn serve_unary<T>(
    bearer: Option<Arc<Bearer>>,
    handler: impl Future<Output = T>,
) -> impl Future<Output = T> {
    BEARER.scope(bearer, handler)
}

/// Runs the future `handler`, so that every call it sends to the leader carries the token of `bearer`. The
/// token also stays set while the response body is polled, because a streamed body sends calls to the leader
/// too.
pub async fn serve<E>(
    bearer: Option<Arc<Bearer>>,
    handler: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    let response = BEARER.scope(bearer.clone(), handler).await?;
    Ok(response.map(|body| Body::new(BodyWithBearer { body, bearer })))
}

/// Runs `work` with all rights, for a read that the node needs but that the caller's token may not allow.
pub fn as_node<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    BEARER.scope(None, work)
}

struct BodyWithBearer {
    body: Body,
    bearer: Option<Arc<Bearer>>,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_an_unrestricted_request_spawns_has_no_rights() {
        let request = async {
            assert!(current().is_none());
            tokio::spawn(async { (token(), is_restricted()) }).await.unwrap()
        };
        assert_eq!(as_node(request).await, (Some(TokenId(0)), true));
    }
}
