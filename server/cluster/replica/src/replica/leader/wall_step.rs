//! Sets the log's wall time back when a majority of the clocks agrees that it is earlier, as after NTP has
//! corrected them.
//!
//! A timestamp is never earlier than the applied state. So an entry that is stamped while the step is in
//! flight would undo it, and the leader has only one entry in flight until the step is applied.

use tollgate_limiter::{Command, Nanos};
use tollgate_runtime::clock::ClockReading;

use super::Leader;
use crate::{entry::Entry, replica::node::ReplicaState};

/// How long the clocks must have been behind. This outlasts any reading from before they jumped forwards.
const CONFIRMED_AFTER: Nanos = Nanos::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WallStep {
    NotNeeded,
    /// The clocks have been behind since this time of the monotonic clock.
    NeededSince(Nanos),
    /// The command is queued or proposed.
    Pending,
}

impl<C> Leader<C> {
    pub(super) fn step_wall_back_if_due(&mut self, node: &ReplicaState<C>, now: ClockReading) {
        let may_step = self.is_established && !node.disk_is_low;
        self.wall_step = match (self.wall_step, node.wall_lead(now)) {
            (WallStep::Pending, _) => WallStep::Pending,
            (_, None) => WallStep::NotNeeded,
            (WallStep::NotNeeded, Some(_)) => WallStep::NeededSince(now.monotonic),
            (WallStep::NeededSince(since), Some(lead))
                if may_step && since + CONFIRMED_AFTER <= now.monotonic =>
            {
                tracing::warn!(
                    seconds = lead.0 / Nanos::from_secs(1).0,
                    "the clocks are behind the log's wall time, which steps back"
                );
                self.scheduler
                    .submit_own(Command::StepWallBack(node.machine.limiter().now().before(lead).wall));
                WallStep::Pending
            }
            (unconfirmed, Some(_)) => unconfirmed,
        };
    }

    /// Ends the pending step if `applied` has it. The times at which waiting requests have room have changed.
    pub(super) fn finish_wall_step(&mut self, applied: &Entry) {
        let is_step = |command: &Command| matches!(command, Command::StepWallBack(_));
        if self.wall_step == WallStep::Pending && applied.commands.iter().any(is_step) {
            self.wall_step = WallStep::NotNeeded;
            self.scheduler.recheck_all_waiting();
        }
    }
}
