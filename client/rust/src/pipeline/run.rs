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
    DeadLetter, Failure, Pipeline, Progress, URGENT_SHARE,
    queue::{Queue, Queued, Urgency},
};
use crate::{
    call::{CallError, Observation, Observe},
    error::Error,
    permit::Permit,
    work_report,
};

/// A pipeline at work.
pub(super) struct Run<T, E, W> {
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
    pub(super) fn new(mut pipeline: Pipeline<T, E>, work: W) -> Run<T, E, W> {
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

    pub(super) async fn drain<V, F>(
        mut self,
        mut tasks: Pin<&mut impl Stream<Item = T>>,
    ) -> Result<Progress, Error>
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
