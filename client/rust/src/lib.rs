//! Calls rate-limited vendor APIs with permits from a Tollgate cluster, so that a whole fleet stays under
//! every vendor's limits.
//!
//! ```no_run
//! use tollgate_client::{Client, Limiter};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::from_env()?; // TOLLGATE_NODES, else the nodes of `tollgate dev`
//! let hubspot = Limiter::new(client.clone()).vendor("hubspot").idempotent(true);
//! let http = reqwest::Client::new();
//!
//! let contact = hubspot
//!     .call("hubspot/acme", |_permit| async {
//!         http.get("https://api.hubapi.com/crm/v3/objects/contacts/1").send().await?.error_for_status()?.text().await
//!     })
//!     .await?;
//! println!("{contact}");
//! client.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! [`Limiter::call`] waits for a permit, makes the call, reports the vendor's answer to the fleet, releases the permit, and tries again where that
//! is safe.
//!
//! | to | use |
//! |---|---|
//! | make calls, also through reqwest or tower | [`calls`] |
//! | import many records | [`imports`] |
//! | make calls in a program without async | [`blocking`] |
//! | acquire and release permits yourself | [`permits`] |
//! | define resources, pause them, create tokens | [`administration`] |
//! | read why there is no permit | [`denials`] |
//!
//! The client runs on its own threads. It renews leases, releases the permits that you drop, and follows the leader. It retries a
//! request with the same id, so that nothing is granted twice.
//!
//! # What a call can return
//!
//! * **A response** holds its slot until its body has ended. If you drop it unread, the client reads the rest, up to 1 MiB and for 5 s. A
//!   `reqwest::Response` does this by itself and reads 1 MiB ahead, so you can collect small responses and read them later. Wrap any other
//!   `http::Response` in `HeldBody::of`.
//! * **Text, numbers and lists** mean that the vendor served the call. Otherwise return an error, as `error_for_status()?` does.
//! * **A value of your own** is returned with an [`Answer`], which can also give the call's cost: `(Answer::new(200).cost(3), contact)`.
//! * **`error_for_status()?`** loses the vendor's headers, so the next try waits for at least 10 s. Record the response on the permit first:
//!   `permit.answered(request.send().await?).error_for_status()`.
//! * **`anyhow::Error` and `Box<dyn Error>`**: end the call with `.await.map_err(CallError::into_std)?`. The first needs the feature `anyhow`.
//!
//! # Waiting and closing
//!
//! A call waits up to 90 s for its permit, and `Batcher` and `Pipeline` wait up to 25 hours. `Limiter::wait_up_to(Duration::MAX)` waits without end.
//! Of the calls with the same resource, operation, endpoint, consumer, subject and priority, 1,000 wait at the cluster. The others wait in your process, in order.
//!
//! A program that computes or blocks keeps its slots. If a busy task takes a permit too late, the client replaces the permit and logs a warning
//! (`tracing`). Move long computations to `tokio::task::spawn_blocking`. For many small calls, use `Acquire::prefetch` or `Client::stream`.
//!
//! [`Client::close`] ends all waits, stops calls that hold slots, and waits up to 10 s until all permits are released. When a
//! tokio runtime shuts down, it waits up to one second for pending releases.
//!
//! # Proxies
//!
//! The address in `HTTP_PROXY` or `HTTPS_PROXY` must begin with `http://`. `Client::stream` needs HTTP/2 from end to end: with HAProxy, use
//! `mode tcp`, or `proto h2` on each server.

#![warn(missing_debug_implementations)]

mod acquire;
mod admin;
mod answer;
mod batch;
pub mod blocking;
mod call;
mod client;
mod clock;
mod condition;
mod debug;
mod denial;
mod duration;
mod environment;
mod error;
mod feedback;
mod keyed_semaphore;
#[cfg(feature = "tower")]
mod layer;
#[cfg(feature = "reqwest")]
mod middleware;
mod permit;
mod pipeline;
mod prefetch;
#[cfg(feature = "reqwest")]
mod read_ahead;
mod request_kind;
mod runtimes;
mod transport;
mod work_report;

pub use answer::Answer;
pub use call::{CallError, Limiter};
pub use client::{Client, builder::ClientBuilder};
pub use error::Error;
pub use permit::Permit;
/// The protobuf messages of the cluster's API. The administration methods take and return them, and they expose every setting.
///
/// To fill a duration field, write `Duration::from_secs(60).try_into().ok()`. To read one, use `Duration::try_from`.
pub use tollgate_proto::v1;

/// Types for calls to vendors, in addition to [`Limiter`].
pub mod calls {
    #[cfg(any(feature = "reqwest", feature = "tower"))]
    pub use crate::call::CallRules;
    #[cfg(feature = "tower")]
    pub use crate::layer::{PermitLayer, PermitService, Repeatable};
    #[cfg(feature = "reqwest")]
    pub use crate::middleware::PermitMiddleware;
    pub use crate::{
        call::{
            AnyError, CALL_TIMEOUT_DEFAULT, CALL_WAIT_DEFAULT, IntoAcquire, Observation, Observe,
            PATIENCE_DEFAULT, Retries, Unanswered,
        },
        permit::slot_guard::{HeldBody, SlotGuard},
    };
}

/// Types for importing many records, in batches or as a stream of tasks.
pub mod imports {
    pub use crate::{
        batch::{BatchBounds, BatchError, BatchReply, Batcher},
        pipeline::{DeadLetter, Failure, Pipeline, Progress},
        work_report::WorkReport,
    };
}

/// Permits that you acquire and release yourself.
///
/// ```no_run
/// use std::time::Duration;
/// use tollgate_client::{Client, Error, Outcome};
///
/// # async fn example(client: Client) -> Result<(), Error> {
/// let permit = client.acquire("salesforce/acme").operation("query").wait_up_to(Duration::from_secs(30)).await?;
/// permit.ensure_usable()?; // right before the vendor is called
/// // … call the vendor, with the credential `permit.key()` …
/// permit.release().outcome(Outcome::Ok).await?;
/// # Ok(())
/// # }
/// ```
///
/// **The clock rule.** The client counts the server's durations from the moment that it first sent the request, plus
/// the time that the request waited in the queue. It uses this machine's monotonic clock, and shortens each duration by
/// one part in [`CLOCK_RATE_TOLERANCE`], because the two clocks may run at different rates. So the client always stops
/// before the server gives the slot to another worker.
pub mod permits {
    /// The cause of a vendor's error response, such as the call itself or its key.
    pub use tollgate_proto::v1::Blame;
    /// How a vendor call ended.
    pub use tollgate_proto::v1::Outcome;
    /// How urgent a request is.
    pub use tollgate_proto::v1::Priority;

    pub use crate::{
        acquire::{
            alternative::Alternative,
            coalesce::Coalesce,
            coalesced::{Coalesced, SharedResult},
            request::{Acquire, BATCH_MAX},
            stream::PermitStream,
        },
        client::DEADLINE_DEFAULT,
        error::{Unusable, Violation},
        feedback::{Report, Understood},
        permit::{lease::CLOCK_RATE_TOLERANCE, release::Release, released::Released, renew::Renew},
        prefetch::{Prefetch, PrefetchBounds, Prefetched},
        transport::attempt::DEADLINE_MAX,
    };
}

/// Types that explain why a permit was denied.
pub mod denials {
    /// Whether a circuit breaker, which stops grants while a vendor is failing, lets permits through.
    pub use tollgate_proto::v1::CircuitState;
    /// Why the rate of grants is reduced.
    pub use tollgate_proto::v1::PaceCause;

    pub use crate::{
        condition::{CircuitStatus, PaceStatus},
        denial::{BudgetCause, Denial, DenialReason, Exhausted, Pause},
    };
}

/// Administration of resources, tokens and nodes, and the environment variables that configure a client.
pub mod administration {
    /// An action that a token allows.
    pub use tollgate_proto::v1::Permission;
    /// Whether a limit counts per resource, key, consumer or subject.
    pub use tollgate_proto::v1::Scope;

    pub use crate::{
        admin::{
            Cluster, Resources, Tokens,
            definition::{LimitDefinition, ResourceDefinition},
            held_slot::HeldSlot,
            pause_order::PauseOrder,
            token_definition::TokenDefinition,
        },
        client::builder::NODES_DEFAULT,
        environment::{AUTHORITIES_VARIABLE, NODES_VARIABLE, TOKEN_FILE_VARIABLE, TOKEN_VARIABLE},
    };
}

pub use self::{administration::*, calls::*, denials::*, imports::*, permits::*};

/// Compiles the examples of the README and of the manual's guide.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
#[doc = include_str!("../../../docs/guides/rust.md")]
struct Manual;
