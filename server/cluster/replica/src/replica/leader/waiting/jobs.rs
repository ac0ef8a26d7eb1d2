//! Connects the requests that name a job with the queue's lines of jobs.

use tollgate_limiter::{Acquire, Command, CommandOutcome, CommandResult};
use tollgate_queue::{JobRequest, QueueTime};

use crate::{
    call::OpenCall,
    replica::{leader::Leader, node::ReplicaState},
};

impl<C> Leader<C> {
    /// Drops the jobs' forecasts at the resources that an operator has changed with these applied commands.
    pub fn drop_outdated_job_forecasts(
        &mut self,
        node: &ReplicaState<C>,
        commands: &[Command],
        results: &[CommandResult],
    ) {
        let queue = &mut self.waiters.queue;
        if !queue.has_jobs() {
            return;
        }
        let accepted = commands.iter().zip(results).filter(|(_, result)| result.is_ok());
        let administered = accepted.filter_map(|(command, _)| command.administered_resource());
        for resource in administered.chain(node.machine.limiter().changed_instances()) {
            queue.drop_job_forecasts(resource);
        }
    }

    /// Whether the request is a job's, and would wait for a permit that cannot come in time.
    pub(super) fn is_job_waiting_in_vain(
        &self,
        node: &ReplicaState<C>,
        acquire: &Acquire,
        call: &OpenCall<C>,
        queue_time: QueueTime,
    ) -> bool {
        let Some((id, max_wait)) = call.job() else { return false };
        let job = JobRequest { id, acquire, max_wait, call_time: &|name| self.call_times.mean(name) };
        let wait_left = call.wait_left(queue_time.monotonic);
        !wait_left.is_zero()
            && self.waiters.queue.would_wait_in_vain(job, wait_left, node.machine.limiter(), queue_time)
    }

    /// If the request is a job's, gives its denial the time of its place. Any other result ends that place.
    pub fn update_job(
        &mut self,
        node: &ReplicaState<C>,
        acquire: &Acquire,
        call: &OpenCall<C>,
        result: &mut CommandResult,
        queue_time: QueueTime,
    ) {
        let Some((id, max_wait)) = call.job() else { return };
        let Ok(CommandOutcome::Denied(denial)) = result else { return self.waiters.queue.finish_job(id) };
        let job = JobRequest { id, acquire, max_wait, call_time: &|name| self.call_times.mean(name) };
        self.waiters.queue.schedule_job(job, denial, node.machine.limiter(), queue_time);
    }
}
