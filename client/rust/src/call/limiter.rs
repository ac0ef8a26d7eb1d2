//! The settings for calls to a vendor.

use std::time::Duration;

use tokio::sync::watch;

use super::{retries::Retries, unanswered::Unanswered};
#[cfg(feature = "reqwest")]
use crate::acquire::request::Acquire;
use crate::client::Client;

/// How long a request may wait for its turn if nobody says otherwise. It outlasts the lease of a holder that has crashed, which is 60 s by
/// default, and the grace after it.
pub const CALL_WAIT_DEFAULT: Duration = Duration::from_secs(90);

/// How long one try at the vendor may take if nobody says otherwise. A call that hangs holds its slot for as long, and then until its
/// lease ends ([`Unanswered`]).
pub const CALL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

/// How long the batches of a [`Batcher`](crate::Batcher) and the tasks of a [`Pipeline`](crate::Pipeline) go on asking if nobody says
/// otherwise: a day's quota that is used up is there again within it.
pub const PATIENCE_DEFAULT: Duration = Duration::from_secs(25 * 3_600);

/// What a cluster is given to answer, besides the time that a request waits.
#[cfg(feature = "reqwest")]
const ANSWER_MIN: Duration = Duration::from_millis(250);

/// Makes calls to vendors under permits. Cheap to clone.
///
/// [`call`](Limiter::call) waits for a permit, makes the call, reports the vendor's answer to the fleet, releases the permit, and tries again where
/// that makes sense: see [`Retries`]. What the vendor says about its limits holds for the whole fleet, so after a pause the next try waits in the
/// cluster's queue with all others.
///
/// The permit ends whatever happens. If nobody waits for the vendor's answer any more, because the future was dropped or the call took too long,
/// the vendor may still be at work on it: its slots are free when its lease ends ([`Unanswered`] has the choice). A call whose lease is lost is
/// stopped.
///
/// Whether a call may be made twice is for the caller to say: [`idempotent`](Limiter::idempotent).
///
/// ```no_run
/// # use std::time::Duration;
/// # use tollgate_client::{Answer, CallError, Client, Limiter};
/// # async fn get(url: &str, token: &str) -> Result<http::Response<String>, Answer> { Err(Answer::new(503)) }
/// # async fn example(client: Client) -> Result<(), CallError<Answer>> {
/// let hubspot = Limiter::new(client.clone()).vendor("hubspot").idempotent(true);
///
/// let contact = hubspot.call("hubspot/acme", |permit| async move { get("…/contacts/1", permit.key()).await }).await?;
///
/// let search = client.acquire("hubspot/acme").operation("search").consumer("crm-sync");
/// let found = hubspot.call(search, |permit| async move { get("…/search?q=jane", permit.key()).await }).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Limiter {
    pub(super) client: Client,
    pub(super) vendor: String,
    /// None: nobody said it.
    pub(super) idempotent: Option<bool>,
    pub(super) follows_redirects: bool,
    pub(super) wait: Duration,
    pub(super) timeout: Duration,
    pub(super) retries: Retries,
    pub(super) unanswered: Unanswered,
    /// None: nobody said it.
    pub(super) patience: Option<Duration>,
    /// Says when no call is to begin or to be tried again.
    pub(super) stopped: Option<watch::Receiver<bool>>,
}

impl Limiter {
    /// Calls that wait for a permit for up to [`CALL_WAIT_DEFAULT`], take up to [`CALL_TIMEOUT_DEFAULT`], and are tried again as
    /// [`Retries::default`] says.
    pub fn new(client: Client) -> Limiter {
        Limiter {
            client,
            vendor: String::new(),
            idempotent: None,
            follows_redirects: true,
            wait: CALL_WAIT_DEFAULT,
            timeout: CALL_TIMEOUT_DEFAULT,
            retries: Retries::default(),
            unanswered: Unanswered::default(),
            patience: None,
            stopped: None,
        }
    }

    /// Whose preset reads the answers, such as `hubspot`; `tollgate preset list` shows those that there are. Without it the cluster
    /// cannot know what the vendor's answers mean, unless the resource itself says so.
    #[must_use]
    pub fn vendor(mut self, vendor: impl Into<String>) -> Limiter {
        self.vendor = vendor.into();
        self
    }

    /// States whether making a call twice does no more than making it once. Default: not so. Then a call is made again only if it
    /// certainly was not carried out. With `false`, [shared](Limiter::share) calls are not made again by others, either.
    #[must_use]
    pub fn idempotent(mut self, idempotent: bool) -> Limiter {
        self.idempotent = Some(idempotent);
        self
    }

    /// Whether the client of HTTP that makes the calls follows redirects, as most do. Default: it does. If not, then a connection that
    /// cannot be made means that the vendor has seen nothing of the call ([`Observation::NoConnection`](crate::Observation::NoConnection)), and it is made again, idempotent
    /// or not.
    #[must_use]
    pub fn follows_redirects(mut self, follows: bool) -> Limiter {
        self.follows_redirects = follows;
        self
    }

    /// How long a call may wait for its permit; `Duration::MAX`: without end, for imports. A request that says so itself
    /// ([`wait_up_to`](crate::Acquire::wait_up_to)) keeps to that.
    #[must_use]
    pub fn wait_up_to(mut self, wait: Duration) -> Limiter {
        self.wait = wait;
        self
    }

    /// How long each try at the vendor may take; then it is stopped. A permit without slots is remembered for `settle_within` of its
    /// resource, one minute by default. Of a call that takes longer the cluster still hears how it ended, but not what it truly cost: give
    /// such resources more.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Limiter {
        self.timeout = timeout;
        self
    }

    /// Whether a call that was not answered keeps its slots until its lease ends. Default: it does.
    #[must_use]
    pub fn unanswered(mut self, unanswered: Unanswered) -> Limiter {
        self.unanswered = unanswered;
        self
    }

    /// How often, and when, a call is made again.
    #[must_use]
    pub fn retries(mut self, retries: Retries) -> Limiter {
        self.retries = retries;
        self
    }

    /// How long a call goes on asking for permits that it is denied, in all: the vendor may be paused, a quota used up, the cluster out of
    /// reach, and that passes. It leaves the cluster alone for as long as that says, up to 60 s at a time, before it waits for its turn
    /// once more. What time does not mend, such as a resource that does not exist, ends it at once. Default: not at all; in a
    /// [`Batcher`](crate::Batcher) or a [`Pipeline`](crate::Pipeline), [`PATIENCE_DEFAULT`].
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Limiter {
        self.patience = Some(patience);
        self
    }

    /// For work that nobody waits for at a screen.
    pub(crate) fn patient_by_default(mut self) -> Limiter {
        self.patience.get_or_insert(PATIENCE_DEFAULT);
        self
    }

    /// Ends calls with [`CallError::Stopped`](crate::CallError::Stopped) that wait for a permit or for another try once this says so.
    pub(crate) fn stopped_by(mut self, stopped: watch::Receiver<bool>) -> Limiter {
        self.stopped = Some(stopped);
        self
    }

    /// A request that has so long for its permit, in all.
    #[cfg(feature = "reqwest")]
    pub(crate) fn bounded(&self, request: Acquire, most: Duration) -> Acquire {
        let wait = request.wait.unwrap_or(self.wait).min(most);
        let deadline = request.deadline.min(most - wait).max(ANSWER_MIN.min(most));
        request.wait_up_to(wait).deadline(deadline)
    }

    /// The client that asks for the permits.
    pub fn client(&self) -> &Client {
        &self.client
    }
}
