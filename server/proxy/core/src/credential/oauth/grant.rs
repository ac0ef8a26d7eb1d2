//! One grant in memory: its access token, and when to get the next one.
//!
//! A store that may be a copy suspends refreshes, because reusing an old refresh token can make the vendor
//! revoke the grant.
//!
//! A `Trigger` says whether a request needs the token, or the proxy refreshes it in the background.

use std::{pin::pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};
use tollgate_runtime::clock::BootInstant;
use tracing::{info, warn};

use super::{
    RefreshContext,
    endpoint::Endpoint,
    record::{GrantId, Owner},
    rejections::Rejections,
    table::Trigger,
    token::{AccessToken, RefreshError},
};
use crate::parts::proxy_error::ProxyError;

/// The shortest pause after a failed refresh, and between refreshes of a token that keeps expiring at once.
pub const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest pause between failed refreshes, and the pause after the authorization server has rejected the
/// grant twice.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// After this many doublings, `PAUSE_MIN` has passed `PAUSE_MAX`.
const DOUBLINGS_MAX: u32 = 5;

/// How long calls wait for a refresh before they use the last access token that the proxy has seen. A store
/// can hang for much longer.
const FALL_BACK_AFTER: Duration = Duration::from_secs(1);

/// The result of a refresh that has not failed.
pub(super) enum RefreshOutcome {
    Token(AccessToken),
    /// No token was requested, because the store has suspended refreshes until an operator acts.
    Suspended,
}

/// The proxy's permission to act for one user or client, and its current access token.
pub struct OAuthGrant {
    /// The authorization server's token endpoint.
    pub(super) endpoint: Endpoint,
    pub(super) owner: Owner,
    /// What all grants share, such as the vault and the running refresh tasks.
    pub(super) context: Arc<RefreshContext>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    token: Option<AccessToken>,
    /// The last access token that the vendor rejected. It stays in use while refreshes fail, because it may
    /// work for other calls.
    rejected: Option<Arc<str>>,
    /// The history of rejected calls, which tells whether a new token is likely to help.
    rejections: Rejections,
    is_refreshing: bool,
    /// Whether the store has suspended the last refresh.
    was_suspended: bool,
    /// The earliest time for the next refresh. `None`: at once.
    next_refresh: Option<BootInstant>,
    failure: Option<RefreshError>,
    failures_in_a_row: u32,
}

impl OAuthGrant {
    pub(super) fn new(endpoint: Endpoint, owner: Owner, context: Arc<RefreshContext>) -> OAuthGrant {
        OAuthGrant { endpoint, owner, context, state: Mutex::default(), changed: Notify::new() }
    }

    pub fn identity(&self) -> Arc<str> {
        self.endpoint.identity()
    }

    /// The access token, if there is a valid one other than the token that was `rejected` for this call.
    /// Starts a refresh if one is due.
    pub fn access_token(self: &Arc<OAuthGrant>, rejected: Option<&str>) -> Option<Arc<str>> {
        let mut state = self.state.lock();
        self.refresh_if_due(&mut state, Trigger::Request);
        let token = state.token.as_ref().filter(|token| token.is_valid())?;

        // A rejected token stays in use only while refreshes fail, and only for other calls.
        let are_refreshes_failing = state.failure.is_some();
        let was_rejected_for_this_call = rejected == Some(&token.secret);
        let is_last_resort = are_refreshes_failing && !was_rejected_for_this_call;
        if state.is_current_token_rejected() && !is_last_resort {
            return None;
        }
        Some(token.secret.as_str().into())
    }

    /// Waits for [`access_token`](Grant::access_token). Fails at `deadline`, when the authorization server
    /// rejects the grant, or when the store suspends the refresh.
    pub async fn ready(
        self: &Arc<OAuthGrant>,
        rejected: Option<&str>,
        deadline: Instant,
    ) -> Result<(), ProxyError> {
        loop {
            let changed = self.changed.notified();
            if self.access_token(rejected).is_some() {
                return Ok(());
            }
            if let Some(suspension_reason) = self.context.suspension_reason(Trigger::Request)
                && self.state.lock().was_suspended
            {
                return Err(self.endpoint.lasting_error(suspension_reason).into());
            }

            let (failure, is_refreshing) = {
                let state = self.state.lock();
                (state.failure.clone(), state.is_refreshing)
            };
            match failure {
                Some(failure) if failure.is_lasting && !is_refreshing => return Err(failure.into()),
                failure if Instant::now() >= deadline => {
                    let unanswered = || self.endpoint.temporary_error("it has not responded yet");
                    return Err(failure.unwrap_or_else(unanswered).into());
                }
                // Nothing signals the end of the pause after a failed refresh, so wake up regularly to start
                // the next one.
                _ => drop(timeout_at(deadline.min(Instant::now() + PAUSE_MIN), changed).await),
            }
        }
    }

    /// Whether this is the current access token, and has come from the vault and not from the vendor.
    pub fn is_stored(&self, secret: &str) -> bool {
        self.state.lock().token.as_ref().is_some_and(|token| token.is_stored && token.secret == secret)
    }

    /// Waits until no refresh is running, but not beyond `deadline`.
    pub async fn wait_for_refresh(&self, deadline: Instant) {
        loop {
            let changed = self.changed.notified();
            if !self.state.lock().is_refreshing || timeout_at(deadline, changed).await.is_err() {
                return;
            }
        }
    }

    /// Records that the vendor has rejected an access token. Returns whether a new token has replaced it or
    /// will be requested. `is_doubtful` means that the response, such as a 403, may be about the call rather
    /// than the token. `api_endpoint` is the endpoint of the rejected call, not the token endpoint.
    pub fn reject(&self, secret: &Arc<str>, api_endpoint: &str, is_doubtful: bool) -> bool {
        let mut state = self.state.lock();
        let now = BootInstant::now();
        let is_already_replaced = state.token.as_ref().is_none_or(|token| *token.secret != **secret);
        if state.is_current_token_rejected() || is_already_replaced {
            return true;
        }
        let should_refresh = state.rejections.record_rejected(api_endpoint, is_doubtful, now);
        if !should_refresh {
            return false;
        }
        state.rejected = Some(secret.clone());
        // Refresh at once, unless the pause is the backoff after a failure.
        if state.failure.is_none() {
            state.next_refresh = None;
        }
        true
    }

    /// Records that the vendor has accepted a call. `was_rejected` says that it had rejected the call with
    /// the previous token.
    pub fn accept(&self, api_endpoint: &str, was_rejected: bool) {
        let rejections = &mut self.state.lock().rejections;
        rejections.record_accepted(api_endpoint);
        if was_rejected {
            rejections.record_refresh_helped();
        }
    }

    /// Reads the secrets again, and starts a refresh if one is due or a secret has changed.
    pub fn maintain(self: &Arc<OAuthGrant>, trigger: Trigger) {
        // A running refresh must end with the secrets that it began with.
        if !self.state.lock().is_refreshing && self.endpoint.reload() {
            let mut state = self.state.lock();
            // A secret has changed, so forget the old token and failures. A refresh may have begun while the
            // lock was released.
            *state = State { is_refreshing: state.is_refreshing, ..State::default() };
        }
        self.refresh_if_due(&mut self.state.lock(), trigger);
    }

    /// The last refresh's error, if the access token has expired or was rejected.
    pub fn problem(&self) -> Option<ProxyError> {
        let state = self.state.lock();
        let needs_new_token =
            state.is_current_token_rejected() || !state.token.as_ref().is_some_and(AccessToken::is_valid);
        if needs_new_token { state.failure.clone().map(ProxyError::from) } else { None }
    }

    fn needs_refresh(&self, state: &State) -> bool {
        state.is_current_token_rejected()
            || state.token.as_ref().is_none_or(|token| self.endpoint.is_due(token))
    }

    fn refresh_if_due(self: &Arc<OAuthGrant>, state: &mut State, trigger: Trigger) {
        let may_start =
            !state.is_refreshing && state.next_refresh.is_none_or(|time| time <= BootInstant::now());
        let is_still_suspended = state.was_suspended && self.context.suspension_reason(trigger).is_some();
        let is_shutting_down = || self.context.refreshes.is_closed();
        if self.needs_refresh(state) && may_start && !is_still_suspended && !is_shutting_down() {
            state.is_refreshing = true;
            self.context.refreshes.spawn(self.clone().refresh(trigger));
        }
    }

    /// Runs one refresh, sets the earliest time for the next refresh, and wakes the waiting calls.
    async fn refresh(self: Arc<OAuthGrant>, trigger: Trigger) {
        let result = match self.endpoint.first_refresh_token() {
            Some(first_refresh_token) => self.rotate_or_fall_back(&first_refresh_token, trigger).await,
            // Without a refresh token, there is nothing to rotate in the vault.
            None => self.endpoint.request(None).await.access.map(RefreshOutcome::Token),
        };
        let mut state = self.state.lock();
        state.was_suspended = matches!(result, Ok(RefreshOutcome::Suspended));
        let pause = match result {
            Ok(RefreshOutcome::Suspended) => Duration::ZERO,
            // A call has tried this token while a slow store was being read. The rejection stands, so refresh
            // again at once.
            Ok(RefreshOutcome::Token(token))
                if token.is_stored && state.rejected.as_deref() == Some(&token.secret) =>
            {
                Duration::ZERO
            }
            Ok(RefreshOutcome::Token(token)) => {
                info!(token_url = %self.endpoint, "got a new OAuth access token");
                state.record_token(token);
                PAUSE_MIN
            }
            // Ignore a temporary failure if `fall_back` has found a stored token that is still fresh.
            Err(failure) if !failure.is_lasting && !self.needs_refresh(&state) => PAUSE_MIN,
            Err(failure) => {
                let pause = state.pause_after(&failure);
                state.record_failure(failure);
                pause
            }
        };
        state.is_refreshing = false;
        state.next_refresh = Some(BootInstant::now() + pause);
        self.changed.notify_waiters();
    }

    /// Runs [`rotate`](Grant::rotate), which gets an access token with the vault's newest refresh token. If
    /// that is slow, is suspended or fails for now, calls get the last access token that was stored.
    /// `first_refresh_token` is the configured token, which identifies the grant in the vault.
    async fn rotate_or_fall_back(
        &self,
        first_refresh_token: &str,
        trigger: Trigger,
    ) -> Result<RefreshOutcome, RefreshError> {
        let rejected = self.state.lock().rejected.clone();
        let mut rotation = pin!(self.rotate(first_refresh_token, rejected.as_deref(), trigger));
        let result = match timeout(FALL_BACK_AFTER, &mut rotation).await {
            Ok(result) => result,
            Err(_) => {
                // Let the rotation finish, because it may be about to receive the only valid refresh token.
                self.fall_back(first_refresh_token);
                rotation.await
            }
        };
        if matches!(result, Ok(RefreshOutcome::Suspended) | Err(RefreshError { is_lasting: false, .. })) {
            self.fall_back(first_refresh_token);
        }
        result
    }

    /// Switches to the access token that this proxy has last seen in the vault, if that token is newer.
    fn fall_back(&self, first_refresh_token: &str) {
        let Some(record) = self.context.vault.last_seen.get(&GrantId::of(first_refresh_token)) else {
            return;
        };
        let mut state = self.state.lock();
        let Some(token) = self.stored_token(&record, state.rejected.as_deref()) else { return };
        let is_newer = state.token.as_ref().is_none_or(|current| {
            current.secret != token.secret && current.requested_at <= token.requested_at
        });
        if is_newer && record.problem().is_none() {
            state.token = Some(token);
            self.changed.notify_waiters();
        }
    }

    /// Shows a failure to callers while the refresh goes on.
    pub(super) fn record_failure(&self, failure: RefreshError) {
        self.state.lock().record_failure(failure);
    }
}

impl State {
    fn is_current_token_rejected(&self) -> bool {
        self.token.as_ref().is_some_and(|token| self.rejected.as_deref() == Some(&token.secret))
    }

    fn record_token(&mut self, token: AccessToken) {
        // The server may issue the same token again, as Marketo does until it expires.
        self.rejected.take_if(|rejected| **rejected == token.secret);
        self.token = Some(token);
        self.failure = None;
        self.failures_in_a_row = 0;
    }

    /// How long to wait before the next refresh. The pause doubles with each temporary failure.
    fn pause_after(&self, failure: &RefreshError) -> Duration {
        if failure.is_lasting {
            // A single rejection may pass. Salesforce sometimes responds with 400 and "retry your request".
            let is_first = !self.failure.as_ref().is_some_and(|last| last.is_lasting);
            return if is_first { failure.retry_after.clamp(PAUSE_MIN, PAUSE_MAX) } else { PAUSE_MAX };
        }
        let backoff = PAUSE_MIN.saturating_mul(1 << self.failures_in_a_row.min(DOUBLINGS_MAX)).min(PAUSE_MAX);
        backoff.max(failure.retry_after)
    }

    fn record_failure(&mut self, failure: RefreshError) {
        if self.failure.as_ref().is_none_or(|last| last.message != failure.message) {
            warn!("{}", failure.message);
        }
        self.failure = Some(failure);
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_rejection_pauses_refreshes_for_long() {
        let rejection = RefreshError { is_lasting: true, ..RefreshError::temporary("400".to_owned()) };
        let mut state = State::default();
        assert_eq!(state.pause_after(&rejection), PAUSE_MIN);
        state.record_failure(rejection.clone());
        assert_eq!(state.pause_after(&rejection), PAUSE_MAX);
    }
}
