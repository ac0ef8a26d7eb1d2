//! A pipeline at work: one loop that takes, begins and counts.

use std::{
    collections::HashMap,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use tokio::{
    sync::watch,
    task::{Id, JoinError, JoinSet},
};
use tokio_stream::{Stream, StreamExt};
use tollgate_proto::v1::ReportWorkRequest;

use super::{
    Pipeline,
    progress::{DeadLetter, Failure, Progress},
    queue::{Queue, Queued, Urgency},
};
use crate::{
    call::{CallError, Observation, Observe},
    error::Error,
    permit::Permit,
    work_report,
};

/// Calls under way at once, at most.
const CONCURRENCY_MAX: usize = 10_000;

/// Of so many places one is kept for tasks of high priority, where tasks have priorities of their own.
const URGENT_SHARE: usize = 8;

impl<T, E> Pipeline<T, E>
where
    T: Send + Sync + 'static,
    E: Observe + Send + 'static,
{
    /// Drains the stream. `work` makes the call of a task, once for each try; what it gives back counts as done if the vendor
    /// answered with a status below 400, and does not mean a limit with that as Shopify does
    /// ([`CallError::Limited`](crate::CallError::Limited)).
    ///
    /// Where all tasks ask for the same permit, and the cluster says that there can be none, such as for a resource that does not exist, no
    /// more tasks begin, and those that were taken are handed back as by [`until`](Pipeline::until). The same happens when the client is closed.
    ///
    /// Dropping the future stops all calls. Slots that they hold are free when their leases end, unless the limiter
    /// [says otherwise](crate::Limiter::unanswered).
    ///
    /// # Errors
    /// [`Error::Invalid`] for a concurrency or a look-ahead out of range, and why no task can have a permit. What becomes of single tasks
    /// is no error of the pipeline's.
    pub async fn run<V, W, F>(self, tasks: impl Stream<Item = T> + Send, work: W) -> Result<Progress, Error>
    where
        V: Observe + Send + 'static,
        W: Fn(Arc<Permit>, Arc<T>) -> F + Send + Sync + 'static,
        F: Future<Output = Result<V, E>> + Send + 'static,
    {
        if !(1..=CONCURRENCY_MAX).contains(&self.concurrency) {
            let problem = format!("must be 1 to {CONCURRENCY_MAX}, not {}", self.concurrency);
            return Err(Error::invalid("concurrency", problem));
        }
        if self.look_ahead == 0 {
            return Err(Error::invalid("look_ahead", "must be 1 or more, not 0"));
        }
        Run::new(self, work).drain(pin!(tasks)).await
    }
}

/// A pipeline at work.
struct Run<T, E, W> {
    pipeline: Pipeline<T, E>,
    work: Arc<W>,
    queue: Queue<T>,
    calls: JoinSet<Result<(), Failure<E>>>,
    begun: HashMap<Id, Begun<T>>,
    /// Of those that have begun, those that are not urgent.
    patient: usize,
    progress: Progress,
    /// Tells the calls that wait for a permit or for another try.
    stopped: watch::Sender<bool>,
    /// Why no task can have a permit.
    problem: Option<Error>,
}

/// A task that is under way.
struct Begun<T> {
    task: Arc<T>,
    resource: String,
    urgency: Urgency,
    tries: Arc<AtomicU32>,
}

impl<T, E, W> Run<T, E, W>
where
    T: Send + Sync + 'static,
    E: Observe + Send + 'static,
{
    fn new(mut pipeline: Pipeline<T, E>, work: W) -> Run<T, E, W> {
        let stopped = watch::Sender::default();
        pipeline.limiter = pipeline.limiter.stopped_by(stopped.subscribe());
        Run {
            pipeline,
            stopped,
            problem: None,
            work: Arc::new(work),
            queue: Queue::default(),
            calls: JoinSet::new(),
            begun: HashMap::new(),
            patient: 0,
            progress: Progress::default(),
        }
    }

    async fn drain<V, F>(mut self, mut tasks: Pin<&mut impl Stream<Item = T>>) -> Result<Progress, Error>
    where
        V: Observe + Send + 'static,
        W: Fn(Arc<Permit>, Arc<T>) -> F + Send + Sync + 'static,
        F: Future<Output = Result<V, E>> + Send + 'static,
    {
        let (mut flows, mut may_stop) = (true, true);
        let mut closing = pin!(self.pipeline.limiter.client().background().closing());
        loop {
            if *self.stopped.borrow() {
                (flows, may_stop) = (false, false);
                self.hand_back().await;
            }
            while let Some(next) = self.next() {
                self.begin(next);
            }
            self.tell();
            let room = self.queue.len() < self.pipeline.look_ahead;
            if !flows && self.begun.is_empty() {
                return self.problem.map_or(Ok(self.progress), Err);
            }
            tokio::select! {
                biased;
                () = &mut closing, if self.problem.is_none() => {
                    self.problem = Some(Error::closed());
                    self.stopped.send_replace(true);
                }
                // What has ended makes room for what is to begin.
                Some(ended) = self.calls.join_next_with_id() => self.end(ended).await,
                () = &mut self.pipeline.until, if may_stop => {
                    (flows, may_stop) = (false, false);
                    // Without a place for them the tasks would be lost.
                    self.stopped.send_replace(self.pipeline.sink.is_some());
                }
                task = tasks.next(), if flows && room => match task {
                    Some(task) => self.take(task),
                    None => flows = false,
                },
            }
        }
    }

    /// Tasks that have not begun, when none is to begin any more.
    async fn hand_back(&mut self) {
        while let Some(queued) = self.queue.pop(Urgency::Low) {
            self.bury(DeadLetter { task: Arc::new(queued.task), failure: Failure::Stopped, tries: 0 }).await;
        }
    }

    async fn bury(&mut self, letter: DeadLetter<T, E>) {
        match letter.failure {
            Failure::Stopped => self.progress.handed_back += 1,
            _ => self.progress.dead += 1,
        }
        if let Some(sink) = &mut self.pipeline.sink {
            sink(letter).await;
        }
    }

    fn take(&mut self, task: T) {
        let request = (self.pipeline.request)(&task);
        self.queue.push(task, request);
        self.progress.taken += 1;
    }

    /// The next task that there is a place for.
    fn next(&mut self) -> Option<Queued<T>> {
        let places = self.pipeline.concurrency;
        let kept = if self.pipeline.prioritised && places > 1 { places.div_ceil(URGENT_SHARE) } else { 0 };
        if self.begun.len() >= places {
            None
        } else if self.patient >= places - kept {
            self.queue.pop(Urgency::High)
        } else {
            self.queue.pop(Urgency::Low)
        }
    }

    fn begin<V, F>(&mut self, queued: Queued<T>)
    where
        V: Observe + Send + 'static,
        W: Fn(Arc<Permit>, Arc<T>) -> F + Send + Sync + 'static,
        F: Future<Output = Result<V, E>> + Send + 'static,
    {
        let urgency = queued.urgency();
        let resource = queued.request.request.resource.clone();
        let begun = Begun { task: Arc::new(queued.task), resource, urgency, tries: Arc::default() };
        let (limiter, work) = (self.pipeline.limiter.clone(), self.work.clone());
        let (task, tries) = (begun.task.clone(), begun.tries.clone());
        let call = self.calls.spawn(async move {
            let counted = |permit| {
                tries.fetch_add(1, Ordering::Relaxed);
                work(permit, task.clone())
            };
            judged(limiter.call(queued.request, counted).await)
        });
        self.patient += usize::from(urgency < Urgency::High);
        self.begun.insert(call.id(), begun);
    }

    async fn end(&mut self, ended: Result<(Id, Result<(), Failure<E>>), JoinError>) {
        let (id, result) = match ended {
            Ok((id, result)) => (id, result),
            Err(error) => (error.id(), Err(Failure::Panicked)),
        };
        let begun = self.begun.remove(&id).expect("each call is noted when it begins, and ends once");
        self.patient -= usize::from(begun.urgency < Urgency::High);
        let tries = begun.tries.load(Ordering::Relaxed);
        self.progress.retries += u64::from(tries.saturating_sub(1));
        match result {
            Ok(()) => self.progress.done += 1,
            Err(failure) => {
                if let Some(problem) = self.problem_of_all(&failure) {
                    self.problem = Some(problem);
                    self.stopped.send_replace(true);
                }
                if !matches!(failure, Failure::Stopped) {
                    let work =
                        ReportWorkRequest { resource: begun.resource, dead_letters: 1, ..Default::default() };
                    work_report::report_in_background(self.pipeline.limiter.client(), work);
                }
                self.bury(DeadLetter { task: begun.task, failure, tries }).await;
            }
        }
    }

    /// Why no other task would have a permit, either.
    fn problem_of_all(&self, failure: &Failure<E>) -> Option<Error> {
        match failure {
            Failure::Call(CallError::NoPermit { error, .. }) if !self.pipeline.prioritised => {
                let is_lasting = matches!(error, Error::NotFound { .. } | Error::Invalid { .. });
                is_lasting.then(|| error.clone())
            }
            _ => None,
        }
    }

    fn tell(&mut self) {
        self.progress.queued = self.queue.len() as u64;
        self.progress.running = self.begun.len() as u64;
        self.pipeline.progress.send_replace(self.progress);
    }
}

/// Whether a task is done.
fn judged<V: Observe, E>(result: Result<V, CallError<E>>) -> Result<(), Failure<E>> {
    let value = match result {
        Ok(value) => value,
        Err(CallError::Stopped { .. }) => return Err(Failure::Stopped),
        Err(CallError::NoPermit { error, .. }) if error.is_closed() => return Err(Failure::Stopped),
        Err(error) => return Err(Failure::Call(error)),
    };
    match value.observe() {
        Observation::Answered(answer) if answer.status() >= 400 => Err(Failure::Refused(answer)),
        // Nobody needs it any more.
        Observation::Answered(_) | Observation::Unneeded => Ok(()),
        not_done => Err(Failure::NotDone(not_done)),
    }
}
