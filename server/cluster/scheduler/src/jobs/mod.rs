//! Connects the requests that name a job with the queue's lines of jobs. A denied job waits in its own
//! framework, so it is no request of the scheduler until it comes back.

mod call_times;

use tollgate_limiter::{Command, CommandOutcome, CommandResult, Events, Nanos};
use tollgate_queue::JobRequest;

pub use self::call_times::CallTimes;
use crate::{Context, Scheduler, requests::OpenAcquire};

impl<C> Scheduler<C> {
    /// Forgets the jobs that are long overdue, and old times of calls. Call this several times a second.
    pub fn sweep_jobs(&mut self, now: Nanos) {
        self.requests.waiting.sweep_jobs(now);
        self.call_times.tick(now);
    }

    /// Drops the jobs' forecasts at the resources that an operator has changed with these applied commands.
    pub(crate) fn drop_outdated_job_forecasts(&mut self, commands: &[Command], events: &Events) {
        let queue = &mut self.requests.waiting;
        if !queue.has_jobs() {
            return;
        }
        let accepted = commands.iter().zip(&events.results).filter(|(_, result)| result.is_ok());
        let administered = accepted.filter_map(|(command, _)| command.administered_resource());
        for resource in administered.chain(&events.changed_instances) {
            queue.drop_job_forecasts(resource);
        }
    }

    /// Whether the request is a job's, and would wait for a permit that cannot come in time.
    pub(crate) fn is_job_waiting_in_vain(&self, open: &OpenAcquire, context: Context<'_>) -> bool {
        let request = &self.requests[&open.ticket];
        let Some((id, max_wait)) = request.job() else { return false };
        let job = JobRequest {
            id,
            acquire: &open.acquire,
            max_wait,
            call_time: &|name| self.call_times.mean(name),
        };
        let wait_left = request.wait_left(context.now.monotonic);
        !wait_left.is_zero() && self.queue().would_wait_in_vain(job, wait_left, context.limiter, context.now)
    }

    /// If a job is denied, gives it a place in line, and returns the denial with the time of that place. Any
    /// other result ends the job's place.
    pub(crate) fn update_job(
        &mut self,
        open: &OpenAcquire,
        result: &CommandResult,
        context: Context<'_>,
    ) -> Option<Box<CommandResult>> {
        let (id, max_wait) = self.requests[&open.ticket].job()?;
        let Ok(CommandOutcome::Denied(denial)) = result else {
            self.requests.waiting.finish_job(id);
            return None;
        };
        let job = JobRequest {
            id,
            acquire: &open.acquire,
            max_wait,
            call_time: &|name| self.call_times.mean(name),
        };
        let mut denial = denial.clone();
        self.requests.waiting.schedule_job(job, &mut denial, context.limiter, context.now);
        Some(Box::new(Ok(CommandOutcome::Denied(denial))))
    }
}
