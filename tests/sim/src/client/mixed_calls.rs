//! Workers whose calls of one operation differ a hundredfold in length, and run on at the vendor when the
//! worker is gone.

use std::{mem, ops::Range};

use tollgate_limiter::{CallOutcome, Command, Nanos, PermitId, Release};

use super::{Actions, Client, PendingCommand, Purpose, Task};
use crate::history::RunningCall;

/// The seconds of a run in which long calls begin. The limiter can learn from the early ones, which are the
/// longest, but not every run has them. Then it sees only short calls for a while. During each of the late
/// ones, the worker has a fault.
const EARLY: Range<u64> = 3..10;
const LATE: Range<u64> = 36..48;
const LONG_CALLS_PER_MILLE: u64 = 30;

impl Client {
    pub(super) fn mixes_calls(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.mixes_calls)
    }

    /// Sends the call of a permit, or returns the permit if the worker was frozen beyond `deadline`.
    pub(super) fn start_mixed_call(
        &mut self,
        now: Nanos,
        permit: PermitId,
        deadline: Nanos,
        actions: &mut Actions,
    ) {
        if !self.held.contains_key(&permit) {
            return;
        }
        if now >= deadline {
            self.held.remove(&permit);
            return self.schedule_release(now, Release::with_outcome(permit, CallOutcome::NotSent));
        }
        let second = now.0 / Nanos::from_secs(1).0;
        let may_be_long = EARLY.contains(&second) || LATE.contains(&second);
        let is_long = may_be_long && self.chance_per_mille(LONG_CALLS_PER_MILLE);
        if is_long && LATE.contains(&second) {
            let fault_after = Nanos::from_millis(*self.random.pick(&[5, 5, 1_500, 5_000]));
            self.schedule(now + fault_after, Task::InjectFault);
        }
        let factor = if is_long { 100 } else { 1 };
        let longest_ms = if EARLY.contains(&second) { 130 } else { 105 };
        let duration = Nanos::from_millis(self.random.between(longest_ms - 20, longest_ms) * factor);
        actions.running_calls.push(RunningCall { permit, began_at: now, duration });
        self.schedule(now + duration, Task::Release(permit));
    }

    /// Cancels the worker's requests and calls, as on SIGTERM.
    pub(super) fn shut_down(&mut self, now: Nanos, restarts_at: Nanos, actions: &mut Actions) {
        actions.has_crashed = true;
        self.tasks.clear();
        self.awaiting_reply.clear();
        for permit in mem::take(&mut self.held).into_keys() {
            let release = Release::with_outcome(permit, CallOutcome::Unknown);
            self.schedule_release(now, Release { unanswered: true, ..release });
        }
        self.schedule(restarts_at, Task::Restart);
    }

    fn schedule_release(&mut self, now: Nanos, release: Release) {
        let pending = PendingCommand::new(Command::Release(release), Purpose::Release);
        self.schedule(now, Task::Send(Box::new(pending)));
    }
}
