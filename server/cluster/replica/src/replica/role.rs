//! Changes of a replica's role: the [`Leader`] begins and ends, a transfer of leadership completes, and the
//! node shuts down.

use raft::{INVALID_ID, StateRole};
use tollgate_runtime::clock::ClockReading;
use tracing::warn;

use super::{
    Effect, Replica,
    leader::Leader,
    node::{
        transfer::{LeadershipTransfer, TRANSFER_TIMEOUT_TICKS, TransferReason},
        view::Role,
    },
};
use crate::call::{MemberRefusal, ReplicaError};

impl<C> Replica<C> {
    pub(super) fn role(&self) -> Role {
        match &self.leader {
            Some(leader) => leader.role(&self.node),
            None => Role::NotLeader,
        }
    }

    /// Creates the [`Leader`] when this node has won an election, and ends it when the node has lost
    /// leadership. Call this after every step that can change Raft's role.
    pub(super) fn update_role(&mut self, now: ClockReading) {
        let leads = self.node.raw.raft.state == StateRole::Leader;
        let term = self.node.raw.raft.term;
        if let Some(deposed) = self.leader.take_if(|leader| !leads || leader.term() != term) {
            deposed.step_down(&mut self.node, now);
        }
        if leads {
            let leader = self.leader.get_or_insert_with(|| Leader::new(term));
            leader.establish_if_ready(&mut self.node, now);
        }
    }

    /// Stops the replica. A leader first transfers its leadership.
    pub(super) fn shut_down(&mut self, now: ClockReading) {
        self.node.is_shutting_down = true;
        if self.node.transfer.is_some() {
            return;
        }
        match self.node.raw.raft.state {
            StateRole::Leader => {
                let to = self.node.best_voter();
                self.node.begin_transfer(TransferReason::ShutDown, to);
            }
            _ => self.stop(now),
        }
    }

    /// Completes the current transfer if it has succeeded or timed out, and replies to its caller.
    pub(super) fn finish_transfer(&mut self, now: ClockReading) {
        let Some(transfer) = &self.node.transfer else { return };
        let has_timed_out = self.node.ticks - transfer.began_at_tick >= TRANSFER_TIMEOUT_TICKS;
        if !self.is_transfer_complete(transfer) && !has_timed_out {
            return;
        }

        let role = self.role();
        let node = &mut self.node;
        let Some(transfer) = node.transfer.take() else { return };
        match (transfer.reason, transfer.to) {
            // Only a shutdown can lack a successor.
            (TransferReason::ShutDown, _) | (_, None) => return self.stop(now),
            (TransferReason::Operator(caller), Some(to)) => {
                let result = node.transfer_result(to);
                node.reply(caller, result);
            }
            (TransferReason::Removal(caller), Some(to)) if role.leads() => {
                node.refuse_change(caller, MemberRefusal::TransferFailed(to, None));
            }
            (TransferReason::Removal(caller), Some(_)) => {
                let leader = node.known_leader(role);
                node.reply(caller, Err(ReplicaError::NotLeader { leader }));
            }
            (TransferReason::Disk, Some(to)) if role.leads() => {
                warn!(to, "the disk is slow or low on space, and leadership could not be handed over")
            }
            (TransferReason::Disk, Some(_)) => {}
        }
        // Continue a shutdown that was requested during this transfer.
        if node.is_shutting_down {
            self.shut_down(now);
        }
    }

    /// Whether the transfer has nothing left to wait for.
    fn is_transfer_complete(&self, transfer: &LeadershipTransfer<C>) -> bool {
        match (&self.leader, &transfer.reason) {
            // A sole voter has no successor, and only waits for its proposals.
            (Some(leader), TransferReason::ShutDown) => transfer.to.is_none() && leader.is_idle(),
            (Some(_), _) => false,
            (None, TransferReason::ShutDown | TransferReason::Disk) => true,
            // The reply depends on who leads next, so wait until that is known.
            (None, TransferReason::Operator(_) | TransferReason::Removal(_)) => {
                self.node.raw.raft.leader_id != INVALID_ID
            }
        }
    }

    fn stop(&mut self, now: ClockReading) {
        if let Some(leader) = self.leader.take() {
            leader.step_down(&mut self.node, now);
        }
        self.node.effects.push(Effect::Stopped);
    }
}
