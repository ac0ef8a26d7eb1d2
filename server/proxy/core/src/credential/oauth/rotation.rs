//! Exchanges an OAuth refresh token for an access token, and stores the refresh token that replaces it.
//!
//! A vendor may revoke a grant if a refresh token is used twice. So a proxy first locks the record, and then
//! claims the refresh token in the cluster. The claim also stops proxies that do not share a store.
//!
//! The vault locks and saves the records: in the store if proxies share it, and otherwise in files. It also
//! keeps a copy of each record in memory (`last_seen`).
//!
//! A refresh token that is configured as *reusable* needs no claim, and no lock while the store is down.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tollgate_runtime::clock;

use super::{
    claims::{self, Claim},
    endpoint::TIMEOUT,
    error::VaultError,
    grant::{OAuthGrant, PAUSE_MIN, RefreshOutcome},
    record::{GrantId, Record},
    table::Trigger,
    token::{AccessToken, IssuedTokens, RefreshError},
    vault::LockedGrant,
};

/// How long a refresh waits for the grant's lock. It then fails with a temporary error about the lock's
/// holder.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a failed save to the store is retried during shutdown, once the token has been written to a
/// fallback file. The retries are worthwhile because that file may be in a temporary directory.
const TRIES_AT_SHUTDOWN: u32 = 15;

/// How long to wait before trying again while another proxy has claimed the refresh token.
const CLAIM_POLL: Duration = Duration::from_millis(250);

/// How a refresh under the grant's lock has ended, unless it failed.
enum LockedRefresh {
    Done(AccessToken),
    /// The vendor was not asked, because the proxy with this name is using the refresh token.
    InUseBy(String),
}

impl OAuthGrant {
    /// Returns an access token to replace the token that expired or that the vendor has `rejected`. Uses a
    /// token that another proxy has stored if possible, and otherwise asks the vendor.
    ///
    /// `first_refresh_token` is the token with which the grant was set up. It identifies the grant across all
    /// rotations. `trigger` says whether a request needs the token, or the proxy refreshes it by itself.
    pub(super) async fn rotate(
        &self,
        first_refresh_token: &str,
        rejected: Option<&str>,
        trigger: Trigger,
    ) -> Result<RefreshOutcome, RefreshError> {
        let context = &*self.context;
        let endpoint = &self.endpoint;
        let deadline = Instant::now() + claims::CLAIM_DURATION + TIMEOUT;
        let id = GrantId::of(first_refresh_token);
        loop {
            // `None` if the store is down and the refresh can do without it. The lock is held while the
            // vendor is asked.
            let mut locked = self.lock_unless_store_is_bypassed(&id).await?;
            if context.tenants.has_removed(&self.owner) {
                return Err(endpoint.lasting_error("the tenant was removed"));
            }

            // Another proxy may have refreshed the grant already.
            let stored = match &mut locked {
                Some(locked) => locked.record.take(),
                None => context.vault.last_seen.get(&id),
            };
            let record = Record::of(stored, first_refresh_token, &self.owner);
            if let Some(token) = self.token_needing_no_refresh(&record, rejected) {
                return Ok(RefreshOutcome::Token(token));
            }

            // Stop if refreshes are suspended. Check this after locking, because locking can reveal that the
            // store is a copy, whose refresh tokens may be outdated.
            if context.suspension_reason(trigger).is_some() {
                return Ok(RefreshOutcome::Suspended);
            }

            let Some(locked) = locked else {
                return self.refresh_without_store(record).await.map(RefreshOutcome::Token);
            };
            match self.refresh_and_unlock(locked, record).await? {
                LockedRefresh::Done(token) => return Ok(RefreshOutcome::Token(token)),
                // Wait without the lock, and then start over.
                LockedRefresh::InUseBy(proxy) => {
                    self.wait_for_other_proxy(&proxy, deadline).await?;
                }
            }
        }
    }

    /// The record's usable access token, unless the last refresh has failed or the next refresh is due.
    fn token_needing_no_refresh(&self, record: &Record, rejected: Option<&str>) -> Option<AccessToken> {
        let token = self.stored_token(record, rejected)?;
        let has_last_refresh_failed = record.failure.is_some();
        if has_last_refresh_failed || self.endpoint.is_due(&token) { None } else { Some(token) }
    }

    /// Claims the refresh token, exchanges it at the vendor, and saves the result.
    async fn refresh_and_unlock(
        &self,
        locked: LockedGrant<'_>,
        record: Record,
    ) -> Result<LockedRefresh, RefreshError> {
        let endpoint = &self.endpoint;

        // Save the unchanged record as a test, to detect a full or read-only disk before the refresh token is
        // used up.
        locked.save(&record).await.map_err(|error| self.vault_error(&error))?;

        let claim = self.claim_refresh_token(&record).await?;
        let began = clock::unix_seconds();
        let issued = match claim {
            Claim::Granted => endpoint.request(Some(&record.refresh_token)).await,
            // Save this error in the record, like a rejection by the vendor.
            Claim::SpentBy(proxy) => {
                let error = endpoint.lasting_error(&spent_token_message(&proxy));
                IssuedTokens { access: Err(error), refresh_token: None }
            }
            Claim::InUseBy(proxy) => return Ok(LockedRefresh::InUseBy(proxy)),
        };
        self.save_result(&locked, record, issued, began).await.map(LockedRefresh::Done)
    }

    /// Pauses while `proxy` uses the refresh token. Fails at the deadline, and during shutdown.
    async fn wait_for_other_proxy(&self, proxy: &str, deadline: Instant) -> Result<(), RefreshError> {
        let is_shutting_down = self.context.refreshes.is_closed();
        if Instant::now() >= deadline || is_shutting_down {
            return Err(self
                .endpoint
                .temporary_error(&format!("the proxy {proxy} is using the same refresh token")));
        }
        sleep(CLAIM_POLL).await;
        Ok(())
    }

    /// Asks the cluster whether another proxy is using the refresh token, or has replaced it.
    async fn claim_refresh_token(&self, record: &Record) -> Result<Claim, RefreshError> {
        if self.endpoint.config.is_reusable {
            return Ok(Claim::Granted);
        }
        let claim = self.context.claims.claim(record).await;
        claim.map_err(|error| {
            self.endpoint.temporary_error(&format!("the cluster must allow each refresh: {error}"))
        })
    }

    /// The record's access token, if it is valid, was requested with this grant's settings, and is not the
    /// `rejected` token.
    pub(super) fn stored_token(&self, record: &Record, rejected: Option<&str>) -> Option<AccessToken> {
        let token = record.access.as_ref()?;
        let is_usable = token.is_valid()
            && record.request == self.endpoint.fingerprint()
            && Some(&*token.secret) != rejected;
        is_usable.then(|| AccessToken { is_stored: true, ..token.clone() })
    }

    /// Locks the grant. `None` if the refresh goes ahead without the store.
    async fn lock_unless_store_is_bypassed(
        &self,
        id: &GrantId,
    ) -> Result<Option<LockedGrant<'_>>, RefreshError> {
        if self.bypasses_store() {
            return Ok(None);
        }
        match self.context.vault.lock(id, LOCK_TIMEOUT).await {
            Err(_) if self.bypasses_store() => Ok(None),
            locked => locked.map(Some).map_err(|error| self.vault_error(&error)),
        }
    }

    /// A failure of the vault counts as temporary, because an operator can repair it.
    fn vault_error(&self, error: &VaultError) -> RefreshError {
        self.endpoint.temporary_error(&error.to_string())
    }

    /// A reusable refresh token need not wait for a store that is down, because a second use does no harm.
    fn bypasses_store(&self) -> bool {
        self.endpoint.config.is_reusable && self.context.vault.is_down()
    }

    /// Refreshes while the store is down. A new refresh token is kept in memory and in a file until the store
    /// works again.
    async fn refresh_without_store(&self, mut record: Record) -> Result<AccessToken, RefreshError> {
        let version_before = record.version;
        let began = clock::unix_seconds();
        let issued = self.endpoint.request(Some(&record.refresh_token)).await;
        record.update(&issued, self.endpoint.fingerprint(), began);
        let has_new_refresh_token = record.version > version_before;
        if has_new_refresh_token {
            self.context.vault.save_to_fallback_file(&record).await;
        }
        self.context.vault.last_seen.update(&record);
        issued.access
    }

    /// Saves the result of a refresh, and reports the record's version to the cluster.
    async fn save_result(
        &self,
        locked: &LockedGrant<'_>,
        mut record: Record,
        issued: IssuedTokens,
        began: u64,
    ) -> Result<AccessToken, RefreshError> {
        let version_before = record.version;
        record.update(&issued, self.endpoint.fingerprint(), began);
        let has_new_refresh_token = record.version > version_before;
        let save = self.save_with_retries(locked, &record, has_new_refresh_token);
        tokio::join!(save, self.context.claims.report(&record));
        issued.access
    }

    /// Saves the record. If it has a new refresh token, it is that token's only copy. A failed save is then
    /// retried, still under the lock, and the record is also written to a fallback file.
    async fn save_with_retries(
        &self,
        locked: &LockedGrant<'_>,
        record: &Record,
        has_new_refresh_token: bool,
    ) {
        let mut is_in_fallback_file = false;
        let mut tries_at_shutdown = 0;
        while let Err(error) = locked.save(record).await {
            if !has_new_refresh_token {
                return;
            }
            // Show the failure to the calls that wait for this refresh.
            self.record_failure(self.vault_error(&error));
            if !is_in_fallback_file {
                is_in_fallback_file = self.context.vault.save_to_fallback_file(record).await;
            }
            if self.bypasses_store() {
                self.context.vault.last_seen.update(record);
                return;
            }
            let is_shutting_down = self.context.refreshes.is_closed();
            if is_shutting_down {
                tries_at_shutdown += 1;
            }
            if is_in_fallback_file && tries_at_shutdown > TRIES_AT_SHUTDOWN {
                return;
            }
            sleep(PAUSE_MIN).await;
        }
    }
}

fn spent_token_message(proxy: &str) -> String {
    format!(
        "the proxy {proxy} has already used this refresh token, and a second use could revoke the grant; use the PostgreSQL \
         --store or the --state-dir that has the newer token, or authorize the app again if that token was lost or erased"
    )
}
