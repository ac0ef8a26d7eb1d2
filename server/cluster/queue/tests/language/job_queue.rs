//! A first-in, first-out job queue in front of the leader. A worker asks for a permit, and after a denial
//! puts its job back for `retry_after`.
//!
//! * `workers COUNT [max_wait=2s] [first_wait=SPAN] [takes=50ms] [poll=SPAN] [ids=false]` sets the workers,
//!   the duration of their calls, and how often the framework looks for due jobs. `first_wait` replaces
//!   `max_wait` at a job's first start.
//! * `jobs COUNT RESOURCE [every=SPAN] [priority=…] [subjects=N] [calls=N] [uses=…] [purged=true]` adds jobs.
//!   A purged job is dropped at its first denial. Jobs with `calls=0` stand for the rest of the application,
//!   and those with `deferred=true` wait without an id or a worker.
//! * `work SPAN` lets time pass, and prints the leader's lines. `work` runs all jobs, and prints their
//!   figures.

use std::{
    collections::{BTreeMap, VecDeque},
    error::Error,
    mem,
    sync::Arc,
};

use goldenscript::ArgumentConsumer;
use tollgate_limiter::{
    Acquire, CallOutcome, Command, CommandOutcome, CommandResult, Denial, Dimension, JobId, Label, Nanos,
    PermitId, Release,
};
use tollgate_queue::{JobRequest, Waiter};

use super::{
    ScriptRunner,
    parse::{self, duration, label, optional_arg, optional_arg_with, required},
    parse_priority,
};

type Done = Result<(), Box<dyn Error>>;

const HOUR: Nanos = Nanos::from_secs(3_600);
const TIME_TO_START: Nanos = Nanos::from_millis(10);

#[derive(Default)]
pub struct Framework {
    workers: usize,
    busy: usize,
    max_wait: Nanos,
    first_wait: Nanos,
    takes: Nanos,
    poll: Nanos,
    has_ids: bool,
    last_call_took: Option<Nanos>,
    jobs: Vec<Job>,
    /// The number of jobs in the script's earlier trials, so that no id repeats.
    earlier_jobs: usize,
    ready: VecDeque<usize>,
    /// The next step of each job, by its time and the job's index.
    steps: BTreeMap<(Nanos, usize), Step>,
}

struct Job {
    acquire: Arc<Acquire>,
    created_at: Nanos,
    calls: u32,
    uses: BTreeMap<Dimension, u64>,
    is_purged: bool,
    is_deferred: bool,
    calls_made: u32,
    starts: u64,
    ended_at: Nanos,
}

enum Step {
    BecomeReady,
    Ask,
    Release(PermitId, Nanos),
}

impl ScriptRunner {
    pub(super) fn configure_workers(&mut self, args: &mut ArgumentConsumer) -> Done {
        let framework = &mut self.framework;
        framework.workers = required(args.next_pos(), "a count")?.parse()?;
        framework.max_wait = optional_arg_with(args, "max_wait", duration)?.unwrap_or(Nanos::from_secs(2));
        framework.first_wait = optional_arg_with(args, "first_wait", duration)?.unwrap_or(framework.max_wait);
        framework.takes = optional_arg_with(args, "takes", duration)?.unwrap_or(Nanos::from_millis(50));
        framework.poll = optional_arg_with(args, "poll", duration)?.unwrap_or(Nanos(1));
        framework.has_ids = optional_arg(args, "ids")?.unwrap_or(true);
        framework.start_jobs(self.now.monotonic);
        Ok(())
    }

    pub(super) fn add_jobs(&mut self, args: &mut ArgumentConsumer) -> Done {
        let count: u64 = required(args.next_pos(), "a count")?.parse()?;
        let every = optional_arg_with(args, "every", duration)?.unwrap_or_default();
        let priority = optional_arg_with(args, "priority", parse_priority)?.unwrap_or_default();
        let subjects: Option<u64> = optional_arg(args, "subjects")?;
        let calls = optional_arg(args, "calls")?.unwrap_or(1);
        let uses = optional_arg_with(args, "uses", parse::amounts)?.unwrap_or_default();
        let is_purged = optional_arg(args, "purged")?.unwrap_or(false);
        let is_deferred = optional_arg(args, "deferred")?.unwrap_or(false);
        let mut acquire = Acquire { priority, ..parse::acquire(args)? };
        for number in 1..=count {
            if let Some(subjects) = subjects {
                acquire.subject = label(&(number % subjects).to_string())?;
            }
            let created_at = self.now.monotonic + Nanos(every.0 * number);
            let first_step = if is_deferred { Step::Ask } else { Step::BecomeReady };
            self.framework.steps.insert((created_at, self.framework.jobs.len()), first_step);
            self.framework.jobs.push(Job {
                acquire: Arc::new(acquire.clone()),
                created_at,
                calls,
                uses: uses.clone(),
                is_purged,
                is_deferred,
                calls_made: 0,
                starts: 0,
                ended_at: Nanos::MAX,
            });
        }
        Ok(())
    }

    pub(super) fn work(&mut self, args: &mut ArgumentConsumer, output: &mut Vec<String>) -> Done {
        let span = args.next_pos().map(duration).transpose()?;
        let end = self.now.monotonic + span.unwrap_or(HOUR + HOUR);
        loop {
            let next_step = self.framework.steps.first_key_value().map(|((at, _), _)| *at);
            let next = next_step.into_iter().chain(self.queue.next_wake()).fold(end, Nanos::min);
            let seconds_passed = whole_seconds(next).saturating_sub(whole_seconds(self.now.monotonic));
            self.advance_clocks_to(next);
            for _ in 0..seconds_passed.min(10) {
                self.queue.sweep_jobs(next);
            }
            if next == end {
                break;
            }
            if next_step == Some(next)
                && let Some(((_, index), step)) = self.framework.steps.pop_first()
            {
                self.take_step(index, step)?;
            }
            self.run_queue(output)?;
        }

        for (_, jobs) in self.queue.jobs_in_line(self.now) {
            let last = jobs
                .known_end()
                .map_or("at an unknown time".to_owned(), |end| format!("in {} s", whole_seconds(end)));
            let verb = if jobs.last_only_returns { "returns" } else { "runs" };
            output.push(format!("{} in line, the last {verb} {last}", jobs.count));
        }
        if span.is_none() {
            self.framework.end_trial(output)?;
        }
        Ok(())
    }

    fn take_step(&mut self, index: usize, step: Step) -> Done {
        match step {
            Step::BecomeReady => {
                self.framework.ready.push_back(index);
                self.framework.start_jobs(self.now.monotonic);
                Ok(())
            }
            Step::Ask => self.ask_for_job(index),
            Step::Release(permit, took) => {
                self.framework.last_call_took = Some(took);
                let amounts = self.framework.jobs[index].uses.clone();
                self.apply_or_fail(Command::Release(Release {
                    amounts,
                    ..Release::with_outcome(permit, CallOutcome::Ok)
                }))?;
                self.ask_for_job(index)
            }
        }
    }

    /// Requests the job's next permit, or ends the job.
    fn ask_for_job(&mut self, index: usize) -> Done {
        let framework = &mut self.framework;
        let job = &framework.jobs[index];
        if job.calls_made == job.calls {
            framework.jobs[index].ended_at = self.now.monotonic;
            framework.free_worker(index, self.now.monotonic);
            return Ok(());
        }
        let acquire = job.acquire.clone();
        let mut max_wait =
            if job.calls_made > 0 || job.is_deferred { HOUR } else { framework.max_wait_of(index) };
        let id = framework.id_of(index);
        if let Some(id) = id {
            let job =
                JobRequest { id, acquire: &acquire, max_wait, call_time: &|_| framework.last_call_took };
            if self.queue.would_wait_in_vain(job, max_wait, &self.limiter, self.now) {
                max_wait = Nanos::ZERO;
            }
        }
        let caller = index.to_string();
        let waiter = Waiter {
            acquire,
            waited_for: Nanos::ZERO,
            max_wait,
            asks_again: id.is_some(),
            is_in_batch: false,
            caller,
        };
        self.queue.enter(waiter, &self.limiter, self.now).map_err(|_| "the queue is full")?;
        Ok(())
    }

    pub(super) fn answer_job(&mut self, index: usize, answer: CommandResult) -> Done {
        let framework = &mut self.framework;
        let now = self.now.monotonic;
        let id = framework.id_of(index);
        let max_wait = framework.max_wait_of(index);
        let job = &mut framework.jobs[index];
        let mut denial = match answer {
            Ok(CommandOutcome::Granted(grant)) => {
                if let Some(id) = id {
                    self.queue.finish_job(id);
                }
                job.calls_made += 1;
                framework
                    .steps
                    .insert((now + framework.takes, index), Step::Release(grant.permit, framework.takes));
                return Ok(());
            }
            Ok(CommandOutcome::Denied(denial)) => denial,
            other => return Err(format!("a job got {other:?}").into()),
        };
        if let Some(id) = id {
            let request =
                JobRequest { id, acquire: &job.acquire, max_wait, call_time: &|_| framework.last_call_took };
            self.queue.schedule_job(request, &mut denial, &self.limiter, self.now);
        }
        denial.shorten_slot_waits(Denial::SLOT_WAIT_MAX);
        let delay = denial
            .retry_after
            .filter(|delay| *delay <= Nanos::from_secs(900))
            .ok_or("the delay is unbounded")?;
        if !job.is_purged {
            let due = Nanos((now + delay).0.next_multiple_of(framework.poll.0));
            framework.steps.insert((due, index), Step::BecomeReady);
        }
        framework.free_worker(index, now);
        Ok(())
    }
}

impl Framework {
    /// A job names its id only in its first call.
    fn id_of(&self, index: usize) -> Option<JobId> {
        let job = &self.jobs[index];
        let hash = ((self.earlier_jobs + index) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (self.has_ids && job.calls_made == 0 && !job.is_deferred).then_some(JobId(hash))
    }

    fn max_wait_of(&self, index: usize) -> Nanos {
        if self.jobs[index].starts == 1 { self.first_wait } else { self.max_wait }
    }

    fn free_worker(&mut self, index: usize, now: Nanos) {
        self.busy -= usize::from(!self.jobs[index].is_deferred);
        self.start_jobs(now);
    }

    fn start_jobs(&mut self, now: Nanos) {
        while self.busy < self.workers
            && let Some(index) = self.ready.pop_front()
        {
            self.busy += 1;
            self.jobs[index].starts += 1;
            self.steps.insert((now + TIME_TO_START, index), Step::Ask);
        }
    }

    /// Prints the figures of each consumer, and forgets the jobs.
    fn end_trial(&mut self, output: &mut Vec<String>) -> Done {
        self.earlier_jobs += self.jobs.len();
        self.last_call_took = None;
        let mut by_consumer = BTreeMap::<Label, Vec<Job>>::new();
        for job in mem::take(&mut self.jobs).into_iter().filter(|job| !job.is_purged) {
            if job.ended_at == Nanos::MAX {
                return Err("a job has not run".into());
            }
            by_consumer.entry(job.acquire.consumer.clone()).or_default().push(job);
        }
        for (consumer, jobs) in by_consumer {
            let longest = jobs
                .iter()
                .map(|job| job.ended_at.saturating_sub(job.created_at))
                .fold(Nanos::ZERO, Nanos::max);
            let tenths = jobs.iter().map(|job| job.starts).sum::<u64>() * 10 / jobs.len() as u64;
            let name = if consumer.is_empty() { "jobs" } else { consumer.as_str() };
            output.push(format!(
                "{name}: longest {} s, {}.{} starts",
                whole_seconds(longest),
                tenths / 10,
                tenths % 10
            ));
        }
        Ok(())
    }
}

fn whole_seconds(span: Nanos) -> u64 {
    span.0 / Nanos::from_secs(1).0
}
