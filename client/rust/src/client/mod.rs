//! What everything begins with.

pub(crate) mod abandoned;
pub(crate) mod background;
pub(crate) mod builder;
mod late_permits;
pub(crate) mod lines;
mod unreported_work;

use std::{pin::Pin, sync::Arc, time::Duration};

use tokio::{task::JoinHandle, time::timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Response, Status, transport::Channel};

use self::{abandoned::AbandonedRequests, background::Background, late_permits::LatePermits, lines::Lines};
use crate::{
    clock::End,
    debug::debug,
    error::Error,
    runtimes::Runtimes,
    transport::{
        attempt::{self, Answered, Failed, Repeat, RetryBudget, Try},
        nodes::Nodes,
        security::Security,
    },
};

/// The deadline of a call that is not given one.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);

/// How long closing a client waits: a new leader is there long before.
const CLOSE_PATIENCE: Duration = Duration::from_secs(10);

/// How long it is tried often to tell the cluster what nobody waits for: longer than a failover takes.
const PROMPT_FOR: Duration = Duration::from_secs(5);

/// What a builder becomes when it is awaited.
pub(crate) type ResponseFuture<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// A client of one cluster. Cheap to clone; all clones share their connections, whatever runtime they are used in.
///
/// Connections, renewals and releases run on a thread of their own, so a program that computes or blocks keeps its slots.
#[derive(Clone)]
pub struct Client {
    nodes: Arc<Nodes>,
    runtimes: Runtimes,
    background: Background,
    abandoned: Arc<AbandonedRequests>,
    late_permits: Arc<LatePermits>,
    lines: Arc<Lines>,
    deadline: Duration,
}

impl Client {
    /// A client of the cluster with these nodes, each `host:port`, or `https://host:port` over TLS. Some of the nodes are
    /// enough, more survive more failures. Connections are made when they are first needed.
    ///
    /// # Errors
    /// [`Error::Invalid`] for no node at all, and for what is not an address.
    pub fn connect<I>(nodes: I) -> Result<Client, Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        Client::with_security(nodes, Security::default())
    }

    pub(crate) fn with_security<I>(nodes: I, security: Security) -> Result<Client, Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        let runtimes = Runtimes::shared();
        Ok(Client::of(Nodes::new(nodes, security, &runtimes)?, runtimes))
    }

    /// A client over a connection that was made elsewhere: through TLS, a Unix socket, or inside of this process. It calls the
    /// server at the other end, and never switches to another node. It works in the runtime that this is called in, as the
    /// connection does.
    ///
    /// If thousands of calls are open at once on it, give the channel the settings that [`connect`](Client::connect) uses:
    /// `initial_connection_window_size(1 << 30)`, `http2_max_concurrent_reset_streams(16_384)` and
    /// `http2_max_local_error_reset_streams(None)`. Otherwise the HTTP/2 library takes many small answers at once for a flood, and
    /// closes the connection; their calls are then repeated on another.
    pub fn over(channel: Channel) -> Client {
        let runtimes = Runtimes::of_caller();
        Client::of(Nodes::over(channel, &runtimes), runtimes)
    }

    fn of(nodes: Nodes, runtimes: Runtimes) -> Client {
        Client {
            nodes: Arc::new(nodes),
            runtimes,
            background: Background::default(),
            abandoned: Arc::default(),
            late_permits: Arc::default(),
            lines: Arc::default(),
            deadline: DEADLINE_DEFAULT,
        }
    }

    /// The same client, with another default for how long a call may take with all its tries; at most
    /// [`DEADLINE_MAX`](crate::DEADLINE_MAX).
    #[must_use]
    pub fn with_deadline(mut self, deadline: Duration) -> Client {
        self.deadline = deadline;
        self
    }

    /// Gives back all that this client and its clones hold, and waits until the cluster has it: the slots of permits, what is granted to requests
    /// that wait, and reports. Call it last, such as on SIGTERM: it ends all waits, and stops calls that hold slots. It waits for 10 s
    /// at most. What the cluster has not taken back by then is sent for as long as the process lasts.
    ///
    /// Without it, the end of a tokio runtime waits for what was dropped, for a second at most. A process that ends otherwise, as by
    /// `std::process::exit`, leaves its slots to their leases.
    pub async fn close(&self) {
        self.background.close();
        if timeout(CLOSE_PATIENCE, self.background.idle()).await.is_err() {
            tracing::warn!("the cluster has not taken back all that this client held; leases end the rest");
        }
    }

    pub(crate) fn runtimes(&self) -> &Runtimes {
        &self.runtimes
    }

    /// Runs a task, whether or not a caller waits for it. [`Client::close`] waits for it, and an exiting program waits briefly.
    pub(crate) fn in_background<T: Send + 'static>(
        &self,
        job: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.background.run(&self.runtimes.returning, job)
    }

    pub(crate) fn background(&self) -> &Background {
        &self.background
    }

    pub(crate) fn abandoned(&self) -> &AbandonedRequests {
        &self.abandoned
    }

    pub(crate) fn late_permits(&self) -> &LatePermits {
        &self.late_permits
    }

    pub(crate) fn lines(&self) -> &Lines {
        &self.lines
    }

    pub(crate) fn nodes(&self) -> &Arc<Nodes> {
        &self.nodes
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Makes a call for as long as somebody waits for it.
    pub(crate) async fn call<T, F>(
        &self,
        terms: RetryBudget,
        ask: impl FnMut(Try) -> F + Send + 'static,
    ) -> Result<Answered<T>, Failed>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        terms.check()?;
        let nodes = self.nodes.clone();
        let calling = self.runtimes.returning.spawn(async move { attempt::call(&nodes, terms, ask).await });
        AbortOnDropHandle::new(calling).await.unwrap_or_else(|_| Err(Failed::without_runtime()))
    }

    /// Makes a call that nobody waits for: often for as long as a failover takes, then seldom until the end. What outlasts a failover is
    /// left to its lease when there is too much of it.
    pub(crate) async fn call_in_background<T, F>(
        &self,
        end: End,
        mut ask: impl FnMut(Try) -> F,
    ) -> Result<Answered<T>, Failed>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let often = RetryBudget::at_once(PROMPT_FOR, Repeat::Freely);
        let failed = match attempt::call(&self.nodes, often, &mut ask).await {
            Err(failed) if failed.error.is_temporary() && !end.is_over() => failed,
            ended => return ended,
        };
        let Some(_place) = self.background.outlast_outage() else { return Err(failed) };
        attempt::call(&self.nodes, RetryBudget::seldom(end.left()), ask).await
    }
}

debug!(Client { nodes, deadline });
