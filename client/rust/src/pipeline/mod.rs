//! Runs a stream of tasks, each as a call under a permit, until all have succeeded or failed permanently.

mod progress;
mod queue;
mod run;

use std::{pin::Pin, time::Duration};

use tokio::sync::watch;

pub use self::progress::{DeadLetter, Failure, Progress};
use crate::{
    acquire::request::Acquire,
    call::{IntoAcquire, Limiter, Observe},
    debug::debug,
};

/// The default number of concurrent tasks.
const CONCURRENCY_DEFAULT: usize = 32;

/// The default number of tasks that are read from the stream before they can start.
const LOOK_AHEAD_DEFAULT: usize = 1_000;

/// Processes a stream of tasks concurrently. Each task is a [call](Limiter::call) with its own permit, and is
/// retried according to the limiter's settings. Tasks that fail permanently go to the dead letter sink, a
/// function that you supply. You can watch the progress at any time.
///
/// The pipeline reads only a bounded number of tasks ahead, which slows down a producer that is faster than
/// the vendor. Among the tasks that it has read, higher priorities start first (see
/// [`request_for`](Pipeline::request_for)), and one eighth of the concurrency is reserved for
/// [`Priority::High`](crate::Priority::High). At the server, these tasks also overtake waiting requests of
/// lower priority from all processes.
///
/// ```no_run
/// # use std::sync::Arc;
/// # use tollgate_client::{Answer, Client, Error, Limiter, Pipeline};
/// # struct Contact { line: u64 }
/// # async fn put(contact: Arc<Contact>) -> Result<Answer, Answer> { Err(Answer::new(503)) }
/// # async fn example(client: Client, contacts: Vec<Contact>) -> Result<(), Error> {
/// let limiter = Limiter::new(client).vendor("hubspot").idempotent(true);
/// let import = Pipeline::<Contact, Answer>::new(limiter, "hubspot/acme")
///     .concurrency(50)
///     .dead_letters(|letter| async move { eprintln!("line {}: {}", letter.task.line, letter.failure) });
/// let done = import.run(tokio_stream::iter(contacts), |_permit, contact| put(contact)).await?;
/// println!("{done}");
/// # Ok(())
/// # }
/// ```
pub struct Pipeline<T, E> {
    limiter: Limiter,
    request: Box<dyn Fn(&T) -> Acquire + Send + Sync>,
    /// True if a user-supplied function builds each task's permit request, so that tasks may have different
    /// priorities.
    has_request_per_task: bool,
    concurrency: usize,
    look_ahead: usize,
    sink: Option<Sink<T, E>>,
    /// Stops the pipeline when it completes.
    until: Pin<Box<dyn Future<Output = ()> + Send>>,
    progress: watch::Sender<Progress>,
}

/// The user's function that receives failed tasks, and unfinished tasks when the pipeline is stopped.
type Sink<T, E> = Box<dyn FnMut(DeadLetter<T, E>) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send>;

impl<T, E> Pipeline<T, E>
where
    T: Send + Sync + 'static,
    E: Observe + Send + 'static,
{
    /// Creates a pipeline whose tasks all need the same kind of permit. Pass a resource name or a permit
    /// request.
    pub fn new(limiter: Limiter, request: impl IntoAcquire) -> Pipeline<T, E> {
        let request = request.into_acquire(limiter.client());
        Pipeline {
            limiter: limiter.with_default_patience(),
            request: Box::new(move |_| request.clone()),
            has_request_per_task: false,
            concurrency: CONCURRENCY_DEFAULT,
            look_ahead: LOOK_AHEAD_DEFAULT,
            sink: None,
            until: Box::pin(std::future::pending()),
            progress: watch::Sender::default(),
        }
    }

    /// Sets a function that builds each task's permit request. Use it if tasks differ in operation, cost,
    /// consumer or priority.
    #[must_use]
    pub fn request_for(mut self, request: impl Fn(&T) -> Acquire + Send + Sync + 'static) -> Pipeline<T, E> {
        self.request = Box::new(request);
        self.has_request_per_task = true;
        self
    }

    /// Sets the number of concurrent tasks, including tasks that wait for a permit or a retry: 1 to 10,000.
    /// Default 32.
    #[must_use]
    pub fn concurrency(mut self, tasks: usize) -> Pipeline<T, E> {
        self.concurrency = tasks;
        self
    }

    /// Sets how many tasks are read from the stream before they can start, so that urgent tasks can start
    /// first: 1 or more. Default 1,000.
    #[must_use]
    pub fn look_ahead(mut self, tasks: usize) -> Pipeline<T, E> {
        self.look_ahead = tasks;
        self
    }

    /// Sets how long a task keeps requesting a permit before it fails (see [`Limiter::patience`]), so that a
    /// paused vendor or an unreachable cluster does not fail the task. Default: the limiter's setting, or
    /// else 25 h, within which a daily quota resets.
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Pipeline<T, E> {
        self.limiter = self.limiter.patience(patience);
        self
    }

    /// Sets the function (the sink) that receives tasks that fail permanently, and unfinished tasks when the
    /// pipeline is stopped ([`Failure::Stopped`]). No new task starts while the sink is running. By default,
    /// such tasks are only counted.
    #[must_use]
    pub fn dead_letters<F>(
        mut self,
        mut sink: impl FnMut(DeadLetter<T, E>) -> F + Send + 'static,
    ) -> Pipeline<T, E>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.sink = Some(Box::new(move |letter| Box::pin(sink(letter))));
        self
    }

    /// Stops the pipeline when `stop` completes, such as `tokio::signal::ctrl_c()`. The pipeline reads no
    /// more tasks, and ends when the calls in flight have finished. All other tasks that it has read go to
    /// the [dead letter sink](Pipeline::dead_letters) as [`Failure::Stopped`]. If there is no sink, the
    /// pipeline finishes those tasks first.
    #[must_use]
    pub fn until<F>(mut self, stop: F) -> Pipeline<T, E>
    where
        F: IntoFuture<Output: Send, IntoFuture: Send + 'static> + Send + 'static,
    {
        let stop = stop.into_future();
        self.until = Box::pin(async move { drop(stop.await) });
        self
    }

    /// Returns a receiver that tracks the pipeline's progress while it runs.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }
}

debug!(Pipeline<T, E> { limiter, concurrency, look_ahead });
