//! Checks callers' tokens with the cluster, and caches the results briefly.

use std::{num::NonZeroUsize, sync::Arc, time::Duration};

use http::StatusCode;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};
use tollgate_client::{Client, Error, v1::CheckTokenResponse};
use tollgate_runtime::clock::BootInstant;

use crate::parts::{reason::Reason, refusal::Refusal};

/// How long the result of a token check is cached. A revoked token works for at most this long.
const CACHED_FOR: Duration = Duration::from_secs(2);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

const CACHED_MAX: NonZeroUsize = NonZeroUsize::new(10_000).expect("it is not 0");

/// A token that is longer than this cannot be valid, and is rejected without asking the cluster.
const SECRET_BYTES_MAX: usize = 200;

/// The result of a token check. Concurrent calls with the same token share one request to the cluster, even if that request
/// fails.
type Check = Arc<OnceCell<Result<Arc<CheckTokenResponse>, Error>>>;

/// A caller's valid token.
pub struct Bearer {
    /// The token as the caller has sent it.
    pub secret: String,
    /// The token's name and rights.
    pub token: Arc<CheckTokenResponse>,
}

impl Bearer {
    /// The token's team, or its name if it has no team. `None` if the cluster runs an older version that does not report teams.
    pub fn team(&self) -> Option<&str> {
        let details = self.token.token.as_ref()?;
        Some(if details.team.is_empty() { &*details.name } else { &*details.team })
    }
}

/// Checks callers' tokens.
pub struct Tokens {
    client: Client,
    are_required: bool,
    /// The cached checks with their start times, keyed by the token's secret and the resource.
    checks: Mutex<LruCache<(String, String), (BootInstant, Check)>>,
}

impl Tokens {
    pub(crate) fn new(client: Client, are_required: bool) -> Tokens {
        Tokens { client, are_required, checks: Mutex::new(LruCache::sparse(CACHED_MAX)) }
    }

    /// Checks that the caller's token allows permits for `resource`. If `resource` is empty, the token must instead allow reading
    /// the whole cluster. Returns `None` if the caller sent no token and none is required.
    pub async fn admit(
        &self,
        resource: &str,
        secret: Option<String>,
        deadline: Instant,
    ) -> Result<Option<Bearer>, Refusal> {
        let bearer = self.identify(resource, secret, deadline).await?;
        if bearer.as_ref().is_none_or(|bearer| bearer.token.allowed) {
            return Ok(bearer);
        }
        let message = if resource.is_empty() {
            "the token does not allow reading on the whole cluster".to_owned()
        } else {
            format!("the token does not allow permits for {resource}")
        };
        Err(Refusal::new(StatusCode::FORBIDDEN, Reason::NotPermitted, message))
    }

    /// Like [`admit`](Tokens::admit), but also accepts a valid token that does not allow `resource`.
    pub async fn identify(
        &self,
        resource: &str,
        secret: Option<String>,
        deadline: Instant,
    ) -> Result<Option<Bearer>, Refusal> {
        let unauthenticated =
            |message| Refusal::new(StatusCode::UNAUTHORIZED, Reason::Unauthenticated, message);
        let Some(secret) = secret else {
            let message = "a token from `tollgate token create` is required: send it as your API key, or in the header Tollgate-Token";
            return if self.are_required { Err(unauthenticated(message)) } else { Ok(None) };
        };
        let invalid =
            || unauthenticated("the token is not valid: it was never created, was revoked, or has expired");
        if secret.len() > SECRET_BYTES_MAX {
            return Err(invalid());
        }
        let token = Box::pin(self.verify(&secret, resource, deadline)).await?;
        // The cluster signals an invalid token by an empty name.
        if token.name.is_empty() { Err(invalid()) } else { Ok(Some(Bearer { secret, token })) }
    }

    /// Checks a token, using the cache if possible. Retries until `deadline` while the cluster is unavailable.
    async fn verify(
        &self,
        secret: &str,
        resource: &str,
        deadline: Instant,
    ) -> Result<Arc<CheckTokenResponse>, Error> {
        let ask_cluster = || async {
            self.client.clone().with_deadline(CACHED_FOR).tokens().check(secret, resource).await.map(Arc::new)
        };
        // Errors are cached too, so a retry reaches the cluster only after the failed check has expired.
        loop {
            match self.cached_check(secret, resource).get_or_init(ask_cluster).await.clone() {
                Err(error) if error.is_temporary() && Instant::now() + RETRY_PAUSE < deadline => {}
                checked => return checked,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The cached check of a token, or a new check if that has expired.
    fn cached_check(&self, secret: &str, resource: &str) -> Check {
        let mut checks = self.checks.lock();
        let key = (secret.to_owned(), resource.to_owned());
        let (began, check) = checks.get_or_insert_mut(key, || (BootInstant::now(), Check::default()));
        if began.elapsed() >= CACHED_FOR {
            *began = BootInstant::now();
            *check = Check::default();
        }
        check.clone()
    }
}
