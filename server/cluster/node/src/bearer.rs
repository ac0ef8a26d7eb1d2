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
use tollgate_limiter::{Credential, Label, Permissions, SecretHash, Token, TokenId, TokenName};
use tollgate_replica::call::Call;
use tonic::body::Body;

task_local! {
    static RIGHTS: Rights;
}

/// Stands for a caller without a valid token. Token ids begin at 1.
pub const NO_TOKEN: TokenId = TokenId(0);

/// The bearer outside a request. The leader refuses all its calls.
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
    Arc::new(Bearer { id: NO_TOKEN, team: NO_TOKEN, token })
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
}

/// The rights of a request's caller.
#[derive(Clone, Debug)]
pub enum Rights {
    /// The caller is the administrator, or the node itself.
    All,
    /// The caller has no token, and may do everything as long as none is required.
    Anonymous,
    /// The caller may do what its token allows.
    Token(Arc<Bearer>),
}

impl Rights {
    /// Whether the caller has administration permission on all resources.
    pub fn administers_everything(&self) -> bool {
        match self {
            Rights::All | Rights::Anonymous => true,
            Rights::Token(bearer) => {
                bearer.token.permissions.administration && bearer.token.covers_everything()
            }
        }
    }

    /// The id of the caller's token, if it has one.
    pub fn token(&self) -> Option<TokenId> {
        match self {
            Rights::All | Rights::Anonymous => None,
            Rights::Token(bearer) => Some(bearer.id),
        }
    }

    /// Attaches the token to the call, so that the leader checks the token's permissions.
    pub fn attach_to(&self, call: Call) -> Call {
        match self {
            Rights::All | Rights::Anonymous => call,
            Rights::Token(bearer) => Call::OfToken { token: bearer.id, call: Box::new(call) },
        }
    }
}

/// The rights of the current request.
pub fn rights() -> Rights {
    RIGHTS.try_with(Rights::clone).unwrap_or_else(|_| Rights::Token(NOBODY.clone()))
}

/// Whether the current request is served only because it needed no token when it began.
pub fn is_anonymous() -> bool {
    matches!(rights(), Rights::Anonymous)
}

/// Whether the current request has a token that may not read all resources.
pub fn is_restricted() -> bool {
    matches!(rights(), Rights::Token(bearer) if !bearer.reads_everything())
}

/// Returns the team of the current request's access token. Tokens of the same team share their permits, their
/// stored vendor call results and their quota.
pub fn team() -> Option<TokenId> {
    match RIGHTS.try_with(Rights::clone).ok()? {
        Rights::All | Rights::Anonymous => None,
        Rights::Token(bearer) => Some(bearer.team),
    }
}

/// Returns the consumer of the current request's access token, for requests that name none.
pub fn default_consumer() -> Option<Label> {
    match RIGHTS.try_with(Rights::clone).ok()? {
        Rights::All | Rights::Anonymous => None,
        Rights::Token(bearer) => Label::new(&bearer.token.default_consumer()).ok(),
    }
}

/// Runs the future `handler`, so that every call it sends to the leader carries the token of `rights`. Use it
/// for responses that are not streamed.
pub fn serve_unary<T>(rights: Rights, handler: impl Future<Output = T>) -> impl Future<Output = T> {
    RIGHTS.scope(rights, handler)
}

/// Runs the future `handler`, so that every call it sends to the leader carries the token of `rights`. The
/// token also stays set while the response body is polled, because a streamed body sends calls to the leader
/// too.
pub async fn serve<E>(
    rights: Rights,
    handler: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    let response = RIGHTS.scope(rights.clone(), handler).await?;
    Ok(response.map(|body| Body::new(BodyWithRights { body, rights })))
}

/// Runs `work` with all rights, for a read that the node needs but that the caller's token may not allow.
pub fn as_node<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    RIGHTS.scope(Rights::All, work)
}

struct BodyWithRights {
    body: Body,
    rights: Rights,
}

impl http_body::Body for BodyWithRights {
    type Data = bytes::Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<bytes::Bytes>, tonic::Status>>> {
        let this = self.get_mut();
        RIGHTS.sync_scope(this.rights.clone(), || Pin::new(&mut this.body).poll_frame(context))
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
            assert!(matches!(rights(), Rights::All));
            tokio::spawn(async { (rights(), is_restricted()) }).await.unwrap()
        };
        assert!(matches!(as_node(request).await, (Rights::Token(bearer), true) if bearer.id == TokenId(0)));
    }
}
