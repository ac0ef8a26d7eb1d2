//! Tells each denied job when to come back.
//!
//! A *job* is a task in a job queue such as Celery. It must not wait inside its worker, so after a denial it
//! goes back to its framework for the denial's `retry_after`. For example, 500 jobs meet `100/min`. The first
//! 100 get permits, the next 100 are told to come back in a minute, and the last 100 in four minutes.
//!
//! A place in line only determines that time. Nothing is reserved, so a job that never returns wastes no
//! permit, and a job that returns is an ordinary request.

mod lines;
mod rank_tree;

use tollgate_limiter::{
    Acquire, Denial, Forecast, JobId, JobsInLine, Label, Limiter, Load, Nanos, ResourceName, WaitLine,
};

pub(crate) use self::lines::JobLines;
pub use self::lines::MAX_JOBS;
use self::lines::{GroupKey, Place, Rank};
use crate::{QueueTime, WaitingQueue, queue::flow_key};

/// The longest delay. SQS allows no more, Celery on Redis repeats a task whose delay exceeds an hour, and an
/// operator may raise the limit.
const DELAY_MAX: Nanos = Nanos::from_secs(15 * 60);

/// Where the time is a guess, a job stays away for at most its time in line so far, or for this long.
const FIRST_GUESS_MAX: Nanos = Nanos::from_secs(60);

/// A job does not return early if that leaves it a shorter delay than this.
const SHORT_DELAY: Nanos = Nanos::from_secs(1);

/// How many waiting requests are sampled for their mean cost.
const SAMPLED_WAITERS: usize = 8;

/// A request that names its job.
#[derive(Clone, Copy)]
pub struct JobRequest<'a> {
    /// The job.
    pub id: JobId,
    /// The request for a permit.
    pub acquire: &'a Acquire,
    /// The request's whole `max_wait`.
    pub max_wait: Nanos,
    /// Returns the mean duration of a resource's recent calls.
    pub call_time: &'a dyn Fn(&ResourceName) -> Option<Nanos>,
}

/// A job's prospects at one of its resources.
struct Prospect {
    place: Place,
    /// `Nanos::MAX` if an operator must act first.
    due_in: Nanos,
    is_guess: bool,
}

impl<C> WaitingQueue<C> {
    /// Whether no permit can come for the job within `wait_left`, so that it should be denied at once.
    pub fn would_wait_in_vain(
        &self,
        job: JobRequest,
        wait_left: Nanos,
        limiter: &Limiter,
        now: QueueTime,
    ) -> bool {
        job.acquire.choices().all(|alternative| {
            let Some(forecast) = self.forecast(job, alternative, None, limiter, now) else { return false };
            let ahead = self.waiting_load(job.acquire, alternative, &forecast, limiter);
            forecast.earliest(ahead).is_none_or(|earliest| earliest > wait_left)
        })
    }

    /// Gives a denied job its place in line, and puts the time of that place into the denial. With
    /// alternatives, the job stands in the line that serves it first.
    pub fn schedule_job(&mut self, job: JobRequest, denial: &mut Denial, limiter: &Limiter, now: QueueTime) {
        denial.shorten_slot_waits(Denial::SLOT_WAIT_MAX);
        let short_delay = denial.retry_after.map_or(SHORT_DELAY, |wait| wait.min(SHORT_DELAY));
        let since = self.jobs.in_line_since(job.id, now.monotonic);
        let prospects = job
            .acquire
            .choices()
            .filter_map(|alternative| self.prospect(job, alternative, denial, since, limiter, now));
        let Some(Prospect { place, due_in, is_guess }) = prospects.min_by_key(|prospect| prospect.due_in)
        else {
            // Room has come since the denial.
            denial.retry_after = Some(short_delay);
            return;
        };

        // The job returns early, so that it is in the queue when room comes.
        let early = due_in.saturating_sub(Nanos(job.max_wait.0 / 2));
        let mut delay = early.max(due_in.clamp(short_delay, SHORT_DELAY));
        let time_in_line = now.monotonic.saturating_sub(since);
        let bound = if is_guess { time_in_line.clamp(FIRST_GUESS_MAX, DELAY_MAX) } else { DELAY_MAX };
        if delay > bound {
            delay = in_second_half(bound, job.id);
        }
        denial.retry_after = Some(delay);
        self.jobs.put(job.id, place, now.monotonic + delay, limiter);
    }

    /// Takes a job out of its line, because it needs no further permit.
    pub fn finish_job(&mut self, id: JobId) {
        self.jobs.remove(id);
    }

    /// Drops the forecasts for a resource's jobs, each until the next denial in its line. Call this after an
    /// operator has changed the resource.
    pub fn drop_job_forecasts(&mut self, resource: &ResourceName) {
        self.jobs.drop_forecasts(resource);
    }

    /// Whether any denied job will come back.
    pub fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Forgets some of the jobs that are long overdue. Call this several times a second.
    pub fn sweep_jobs(&mut self, now: Nanos) {
        self.jobs.sweep(now);
    }

    /// The jobs of each resource that has any.
    pub fn jobs_in_line(&self, now: QueueTime) -> impl Iterator<Item = (&ResourceName, JobsInLine)> {
        self.jobs.by_resource(now.monotonic)
    }

    fn prospect(
        &self,
        job: JobRequest,
        alternative: u32,
        denial: &Denial,
        since: Nanos,
        limiter: &Limiter,
        now: QueueTime,
    ) -> Option<Prospect> {
        let choice = job.acquire.choice(alternative)?;
        let forecast = self.forecast(job, alternative, Some(denial), limiter, now)?;
        let group = GroupKey::new(&choice, forecast.line());
        let load = forecast.load_of(&choice);
        let waiting = self.waiting_load(job.acquire, alternative, &forecast, limiter);

        let rank = self.jobs.rank(&group, since, load, |_| true, limiter);
        let (due_in, mut last_due_in) = due_times(&rank, waiting, |ahead| forecast.due_in(ahead));
        // All jobs share the whole limit, and those without another budget's reserve also share the rest of
        // it. Only the displayed time allows for that: jobs that returned later would leave room unused.
        if forecast.meets_reserves() {
            let shares_the_rest = |consumer: &Label| !forecast.has_other_reserve(consumer);
            let rank = self.jobs.rank(&group, since, load, shares_the_rest, limiter);
            let (_, last) = due_times(&rank, waiting, |ahead| forecast.due_beside_reserves(ahead));
            last_due_in = last_due_in.max(last);
        }
        let place =
            Place { group, since, load, team: choice.team, last_runs_at: now.monotonic + last_due_in };
        Some(Prospect { place, due_in, is_guess: forecast.is_guess() })
    }

    fn forecast<'a>(
        &self,
        job: JobRequest<'a>,
        alternative: u32,
        denial: Option<&Denial>,
        limiter: &'a Limiter,
        now: QueueTime,
    ) -> Option<Forecast<'a>> {
        let resource = job.acquire.resources().nth(alternative as usize)?;
        let urgent = self.urgent_use.at(resource, limiter, now.stamp.cluster);
        // Requests that were just proposed have left their line, but the limiter does not show their grants
        // yet.
        let lost_to_others = denial.filter(|denial| denial.exhausted.is_empty());
        let is_contested = |line: &WaitLine| {
            lost_to_others
                .is_some_and(|denial| denial.limit.is_none() || denial.limit.as_ref() == line.limit())
                || self.resource_queues.get(resource).is_some_and(|queue| queue.is_contested(line))
        };
        limiter.at(now.stamp).forecast(
            job.acquire,
            alternative,
            urgent,
            is_contested,
            (job.call_time)(resource),
        )
    }

    /// The load of the waiting requests that are certain to go before a new request: those of its flow.
    fn waiting_load(
        &self,
        acquire: &Acquire,
        alternative: u32,
        forecast: &Forecast,
        limiter: &Limiter,
    ) -> Load {
        // Requests with one coalesce key share one permit.
        if acquire.coalesce_key.is_none()
            && let Some(resource) = acquire.resources().nth(alternative as usize)
            && let Some(resource_queue) = self.resource_queues.get(resource)
            && let Some(members) = resource_queue.members_of(&flow_key(limiter, acquire, alternative))
        {
            let sample =
                members.iter().take(SAMPLED_WAITERS).filter_map(|arrival| self.waiters.get(&arrival.id));
            let sample =
                sample.fold(Load::default(), |sum, queued| sum + forecast.load_of(&queued.waiter.acquire));
            return sample.scaled(members.len() as u64, sample.calls);
        }
        Load::default()
    }
}

/// When a job with this rank is due, and when the last job of its group is.
fn due_times(rank: &Rank, waiting: Load, due_behind: impl Fn(Load) -> Option<Nanos>) -> (Nanos, Nanos) {
    // The waiting requests may be jobs of this line, so do not add the two.
    let ahead = if waiting.amount > rank.ahead.amount { waiting } else { rank.ahead };
    let due_in = due_behind(ahead).unwrap_or(Nanos::MAX);
    (due_in, rank.ahead_of_last.and_then(due_behind).unwrap_or(due_in))
}

/// A time in the second half of `bound`. Ids are hashes, so the jobs are spread evenly.
fn in_second_half(bound: Nanos, id: JobId) -> Nanos {
    Nanos(bound.0 - id.0 % (bound.0 / 2))
}
