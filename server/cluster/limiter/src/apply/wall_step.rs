//! Sets the wall time back after the nodes' clocks were corrected.

use super::Limiter;
use crate::{
    counter::WallStep,
    model::{CommandOutcome, CommandResult, LogVersion, Stamp, WallTime},
};

impl Limiter {
    /// Visits every counter of a fixed window, which is acceptable because clocks are seldom corrected.
    pub(super) fn step_wall_back(&mut self, to: WallTime) -> CommandResult {
        let step = WallStep {
            before: self.now,
            after: Stamp { wall: to.min(self.now.wall), ..self.now },
            keeps_reached_windows: self.log_version >= LogVersion::CORRECTED_CLOCKS_KEEP_USE,
        };
        self.now = step.after;
        self.last_wall_step = Some(step);
        let names: Vec<_> = self.resources.names_after(None).cloned().collect();
        for name in &names {
            if let Some(state) = self.resources.get_mut(name) {
                state.step_wall_back(step);
            }
        }
        Ok(CommandOutcome::WallSteppedBack)
    }
}
