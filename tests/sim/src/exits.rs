//! Checks that each command leaves its replica exactly once: with a reply or, if its client has cancelled it,
//! without one.

use std::collections::BTreeMap;

use tollgate_limiter::Nanos;
use tollgate_replica::{
    call::{Call, CallNumber},
    members::NodeId,
};

use super::simulation::Simulation;

/// How long after the end of its wait a command may remain at a healthy leader.
const LEAVES_WITHIN: Nanos = Nanos::from_secs(5);

/// The commands that one process has received.
#[derive(Default)]
pub struct ReceivedCommands {
    by_number: BTreeMap<CallNumber, ReceivedCommand>,
    open_count: usize,
}

struct ReceivedCommand {
    wait_ends_at: Nanos,
    is_cancelled: bool,
    has_left: bool,
}

impl ReceivedCommands {
    /// Records a call that the replica is about to receive, if it is a command.
    pub fn receive(&mut self, number: CallNumber, call: &Call, now: Nanos) {
        match call {
            Call::OfToken { call, .. } => self.receive(number, call, now),
            Call::Command { wait, .. } => {
                let wait_ends_at = now + wait.map_or(Nanos::ZERO, |wait| wait.left());
                self.by_number
                    .insert(number, ReceivedCommand { wait_ends_at, is_cancelled: false, has_left: false });
                self.open_count += 1;
            }
            _ => {}
        }
    }

    /// Records a cancellation that the replica is about to receive.
    pub fn cancel(&mut self, number: CallNumber) {
        if let Some(command) = self.by_number.get_mut(&number) {
            command.is_cancelled = true;
        }
    }

    fn leave(&mut self, number: CallNumber, has_reply: bool) -> Result<(), &'static str> {
        let Some(command) = self.by_number.get_mut(&number) else { return Ok(()) };
        if command.has_left {
            return Err("has left twice");
        }
        command.has_left = true;
        self.open_count -= 1;
        if has_reply || command.is_cancelled {
            Ok(())
        } else {
            Err("has left without a reply or a cancellation")
        }
    }
}

impl Simulation {
    /// Records that a call has left the replica of node `id`.
    pub(super) fn check_exit(&mut self, id: NodeId, number: CallNumber, has_reply: bool) {
        if let Some(running) = self.running_mut(id)
            && let Err(problem) = running.commands.leave(number, has_reply)
        {
            self.fail("exits", format!("call {number} at node {id} {problem}"));
        }
    }

    /// Fails the run if a command has not left a node that does not lead. Call this when all of the replica's
    /// effects have been performed.
    pub(super) fn check_open_commands(&mut self, id: NodeId) {
        let Some(running) = self.running(id) else { return };
        let open = running.commands.open_count;
        if open > 0 && running.replica.leads_in().is_none() {
            self.fail("exits", format!("node {id} does not lead, but {open} of its commands have not left"));
        }
    }

    /// At the end of a healed run, fails it if a command has remained at the leader beyond its wait.
    pub(super) fn check_commands_have_left(&mut self, leader: NodeId) {
        let Some(running) = self.running(leader) else { return };
        let is_overdue =
            |command: &ReceivedCommand| !command.has_left && command.wait_ends_at + LEAVES_WITHIN < self.now;
        if let Some((&number, _)) = running.commands.by_number.iter().find(|(_, command)| is_overdue(command))
        {
            self.fail("exits", format!("call {number} has not left node {leader}"));
        }
    }
}
