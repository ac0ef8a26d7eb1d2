//! Grants the waiting requests for which capacity became available between two log entries, so that a token
//! bucket keeps its full rate while the log is busy.

use tollgate_limiter::{Acquire, CommandOutcome, Nanos};
use tollgate_queue::{Dequeued, WaitingQueue};

use crate::{Batch, Context, Scheduler, Ticket, requests::Request, waiting::InFlight};

/// How far the leader may backdate a grant whose capacity became available between two log entries. The value
/// exceeds a commit on slow disks. As a side effect, grants that are spread over this long may reach the
/// clients all at once.
const BACKDATE_MAX: Nanos = Nanos::from_millis(50);

/// The maximum number of backdated grants that the leader proposes at a time. Each gets its own log entry.
const BACKDATED_GRANTS_MAX: usize = 64;

impl<C> Scheduler<C> {
    /// Returns a batch for each waiting request for which a token bucket had capacity at some moment since
    /// the last log entry. A batch is empty if its request was refused. Propose them in order, before
    /// [`Scheduler::next_batch`].
    ///
    /// A small bucket can fill up between two commits, and further refill is then lost. Waiting requests
    /// would get only a fraction of the bucket's rate. So each such request gets its own log entry, backdated
    /// to when the capacity became available. To the rest of the system, this looks like an entry that took a
    /// little longer to commit.
    pub fn backdated_batches(&mut self, context: Context<'_>) -> Vec<Batch> {
        let Context { limiter, now, .. } = context;
        // Backdate no further than the last log entry, because timestamps in the log must never decrease.
        let last_stamp =
            self.in_flight.back().map_or(limiter.now(), |batch| batch.time().stamp.max(limiter.now()));
        let backdate_by = now.stamp.cluster.since(last_stamp.cluster).min(BACKDATE_MAX);
        if context.disk_is_low || backdate_by.is_zero() {
            return Vec::new();
        }
        let may_have_stalled = backdate_by == BACKDATE_MAX;
        if may_have_stalled {
            self.start_waits_of_stuck_requests(backdate_by, context);
        }

        let in_flight = InFlight { limiter, proposed: &self.in_flight, draft: None };
        let since = now.before(backdate_by);
        let dequeued = self.checks.dequeue_backdated(
            &mut self.requests.waiting,
            since,
            now,
            BACKDATED_GRANTS_MAX,
            &in_flight,
        );
        let mut batches = Vec::new();
        for request in dequeued {
            match request {
                Dequeued::Propose { waiter, alternative, at: available_at, .. } => {
                    let mut batch = Batch::new(available_at, 1);
                    self.propose_waiter(waiter.into(), alternative, &mut batch, context.at(available_at));
                    batches.push(batch);
                }
                Dequeued::Refuse { waiter, answer, .. } => self.end_wait(waiter.into(), answer, context),
            }
        }
        batches
    }

    /// Moves requests that have been stuck in the command queue for longer than `backdate_by` into the
    /// waiting queue, if they will have to wait anyway. Their arrival is backdated by `backdate_by`.
    ///
    /// This matters after the leader has stalled. It is about to make backdated grants, which would otherwise
    /// go to less urgent requests that are already in the waiting queue.
    fn start_waits_of_stuck_requests(&mut self, backdate_by: Nanos, context: Context<'_>) {
        if self.queue().is_empty() {
            return;
        }
        let stuck = self.requests.take_queued(|acquire, request, queue| {
            // A retry stays, because it must first wait for the result of its earlier attempt.
            !request.is_retry
                && is_stuck(request, backdate_by, context.now.monotonic)
                && will_wait(acquire, request, queue, context)
        });
        for open in stuck {
            self.send_to_wait(open, context.at(context.now.before(backdate_by)));
        }
    }
}

/// Whether the request has been in the command queue for at least `duration`.
fn is_stuck(request: &Request, duration: Nanos, now: Nanos) -> bool {
    // `request.waited` is how long the request had already waited when it entered the command queue.
    request.waited_by(now) >= request.waited + duration
}

/// Whether other requests wait for one of this request's resources, and this request will have to join them.
fn will_wait(
    acquire: &Acquire,
    request: &Request,
    queue: &WaitingQueue<Ticket>,
    context: Context<'_>,
) -> bool {
    if !acquire.resources().any(|resource| queue.has_waiters(resource)) {
        return false;
    }
    match context.limiter.at(context.now.stamp).denial_or_error(acquire) {
        // There is room, but the request must not overtake the waiting requests.
        None => true,
        Some(Ok(CommandOutcome::Denied(_))) => request.has_wait_left(context.now.monotonic),
        // The request gets a final result, such as an error, so it will not wait.
        Some(_) => false,
    }
}
