//! The result of a request to an OAuth token endpoint: an access token with its lifetime, or an error. Both
//! are stored as JSON.

use std::time::Duration;

use http::StatusCode;
use serde::{Deserialize, Serialize};
use tollgate_runtime::clock;

use crate::parts::{proxy_error::ProxyError, reason::Reason};

/// A token is refreshed when a quarter of its lifetime is left, or this many seconds if that is less.
const REFRESH_SECONDS_MAX: u64 = 300;

/// A token is no longer sent when a tenth of its lifetime is left, or this many seconds if that is less.
const MARGIN_SECONDS_MAX: u64 = 10;

#[derive(Clone, Serialize, Deserialize)]
pub struct AccessToken {
    pub secret: String,
    /// The Unix time at which the token was requested.
    pub requested_at: u64,
    /// The lifetime in seconds. Salesforce states none, so its tokens are used until it rejects them.
    pub expires_in: Option<u64>,
    /// The lifetime in seconds of the refresh token that came with it, if the server states one.
    #[serde(default)]
    pub refresh_expires_in: Option<u64>,
    /// Whether the token was loaded from storage rather than just issued. The vendor may have revoked such a
    /// token long ago.
    #[serde(skip)]
    pub is_stored: bool,
}

/// The result of a request. A response can have a new refresh token even if its access token is unusable.
pub struct IssuedTokens {
    pub access: Result<AccessToken, RefreshError>,
    pub refresh_token: Option<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct RefreshError {
    pub message: String,
    /// The server has rejected the request, so a retry is unlikely to help.
    pub is_lasting: bool,
    /// The code of the exact cause. Empty if the token endpoint is not the cause, or if an earlier version
    /// has stored the error.
    #[serde(default)]
    pub(super) cause: String,
    #[serde(skip)]
    pub retry_after: Duration,
}

impl RefreshError {
    /// An error that a retry may fix.
    pub(super) fn temporary(message: String) -> RefreshError {
        RefreshError { message, is_lasting: false, cause: String::new(), retry_after: Duration::ZERO }
    }

    pub(super) fn with_cause(self, cause: Reason) -> RefreshError {
        RefreshError { cause: cause.code().to_owned(), ..self }
    }
}

impl AccessToken {
    /// Whether the refresh token should be used now, so that it does not expire from disuse. That is so once
    /// this access token is as old as `idle_max`, or as half of the refresh token's lifetime.
    pub fn refresh_token_may_lapse(&self, idle_max: Duration) -> bool {
        let idle_max =
            idle_max.as_secs().min(self.refresh_expires_in.map_or(u64::MAX, |lifetime| lifetime.div_ceil(2)));
        clock::unix_seconds().saturating_sub(self.requested_at) >= idle_max
    }

    /// Whether it is time to request the next token, so that calls never have to wait for it.
    pub fn expires_soon(&self) -> bool {
        self.ends_within(|lifetime| (lifetime / 4).min(REFRESH_SECONDS_MAX))
    }

    /// Whether calls can still use this token.
    pub fn is_valid(&self) -> bool {
        !self.ends_within(|lifetime| (lifetime / 10).min(MARGIN_SECONDS_MAX))
    }

    /// Whether at most `margin(lifetime)` seconds of the token's lifetime remain. False if it has no stated
    /// lifetime.
    fn ends_within(&self, margin: impl Fn(u64) -> u64) -> bool {
        let age = clock::unix_seconds().saturating_sub(self.requested_at);
        self.expires_in.is_some_and(|lifetime| age >= lifetime - margin(lifetime))
    }
}

impl From<RefreshError> for IssuedTokens {
    fn from(error: RefreshError) -> IssuedTokens {
        IssuedTokens { access: Err(error), refresh_token: None }
    }
}

impl From<RefreshError> for ProxyError {
    fn from(error: RefreshError) -> ProxyError {
        let proxy_error = if error.is_lasting {
            ProxyError::new(StatusCode::SERVICE_UNAVAILABLE, Reason::NoAccessToken, error.message)
        } else {
            ProxyError::unavailable(Reason::NoAccessToken, error.message)
        };
        ProxyError { cause: Reason::from_code(&error.cause).unwrap_or(proxy_error.reason), ..proxy_error }
    }
}
