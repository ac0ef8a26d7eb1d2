//! Decides when the leader begins a [transfer of leadership](crate::replica::node::transfer).
//!
//! A node whose disk is low still stands for election, because it may be the only one with a complete log. It
//! hands over once it has won. Raft's priorities could keep it from winning, but voters that compare
//! priorities before logs may elect no leader at all.

use tollgate_limiter::Nanos;
use tollgate_runtime::clock::ClockReading;
use tracing::{info, warn};

use super::slow_disk::LateWrite;
use crate::{
    call::{MemberChange, MemberRefusal, Reply},
    members::NodeId,
    replica::{
        ELECTION_TICKS,
        leader::Leader,
        node::{
            ReplicaState,
            transfer::{DRAIN_TICKS, TransferReason},
        },
    },
};

/// The minimum number of ticks between two leadership transfers caused by a full or slow disk. It prevents
/// constant elections when free space hovers around the reserve, or when the chosen successor cannot win.
const DISK_TRANSFER_INTERVAL_TICKS: u64 = 10 * ELECTION_TICKS as u64;

impl<C> Leader<C> {
    /// Transfers leadership to the voter `to`, or to the most suitable voter if `to` is `None`.
    pub fn transfer_leadership(&mut self, node: &mut ReplicaState<C>, to: Option<NodeId>, caller: C) {
        let target = match to {
            None => node.best_voter().ok_or(MemberRefusal::LastVoter(node.config.id)),
            Some(id) if !node.machine.members().by_id.contains_key(&id) => Err(MemberRefusal::NotFound(id)),
            Some(id) if !node.machine.voters().contains(&id) => Err(MemberRefusal::NotAVoter(id)),
            Some(id) => Ok(id),
        };
        match target {
            Ok(id) if id == node.config.id => {
                node.reply(caller, Ok(Reply::Changed(Ok(MemberChange::Transferred(id)))));
            }
            Ok(id) => node.begin_transfer(TransferReason::Operator(caller), Some(id)),
            Err(refusal) => self.refuse_change_once_confirmed(caller, refusal),
        }
    }

    /// A leader cannot complete its own removal: it hands over, and the call is repeated at the new leader.
    pub(super) fn transfer_before_own_removal(&mut self, node: &mut ReplicaState<C>, caller: C) {
        match node.best_voter() {
            Some(id) => node.begin_transfer(TransferReason::Removal(caller), Some(id)),
            None => {
                let refusal = MemberRefusal::LastVoter(node.config.id);
                node.refuse_change(caller, refusal);
            }
        }
    }

    /// Transfers leadership if this leader is low on disk space, because it then rejects all writes. It stays
    /// leader while no other voter has space, because an election would not help.
    pub fn transfer_if_disk_is_low(&mut self, node: &mut ReplicaState<C>) {
        if node.disk_is_low
            && self.is_established
            && let Some(to) = node.best_voter_with_disk_space()
            && may_begin_disk_transfer(node)
        {
            begin_disk_transfer(node, to);
            info!(to, "leadership is handed over, because the disk is low on space");
        }
    }

    /// Times this leader's log writes against those of the other voters. Call this whenever the log may have
    /// changed.
    pub fn time_own_writes(&mut self, node: &ReplicaState<C>, now: ClockReading) {
        self.disk_lag.observe_log(&node.raw.raft.raft_log, now.monotonic);
    }

    /// If this leader's disk is [much slower](super::slow_disk) than the other voters' disks, transfers
    /// leadership to one of those voters. Called on every tick.
    pub fn transfer_if_disk_is_slow(&mut self, node: &mut ReplicaState<C>, now: Nanos) {
        let late_write = self.disk_lag.tick(now);
        let Some(LateWrite { pending_for, quorum_latency }) = late_write else { return };

        let raft = &node.raw.raft;
        let keeps_up = |id: &NodeId| {
            raft.prs().get(*id).is_some_and(|progress| progress.matched >= raft.raft_log.committed)
        };
        if let Some(to) = node.best_voter_with_disk_space().filter(keeps_up)
            && may_begin_disk_transfer(node)
        {
            begin_disk_transfer(node, to);
            let own_write_ms = pending_for.as_nanos() / 1_000_000;
            let quorum_ms = quorum_latency.as_nanos() / 1_000_000;
            warn!(
                to,
                own_write_ms,
                quorum_ms,
                "leadership is handed over, because the disk is slow: the other voters write the log much faster"
            );
        }
    }

    /// Tells Raft to transfer leadership, once this leader's pending proposals are applied or the wait for
    /// them has timed out. Call this before processing Raft's `Ready`, so that the `Ready` includes the
    /// transfer message.
    pub fn advance_transfer(&mut self, node: &mut ReplicaState<C>) {
        let Some(transfer) = &mut node.transfer else { return };
        let has_drained = self.is_idle() || node.ticks - transfer.began_at_tick >= DRAIN_TICKS;
        if let Some(to) = transfer.to
            && has_drained
            && !transfer.is_requested
        {
            transfer.is_requested = true;
            node.raw.transfer_leader(to);
        }
    }
}

/// Whether no transfer or shutdown is in progress, and the disk has not caused a transfer recently.
fn may_begin_disk_transfer<C>(node: &ReplicaState<C>) -> bool {
    node.transfer.is_none() && !node.is_shutting_down && node.ticks >= node.next_disk_transfer_tick
}

/// Begins a leadership transfer because of a full or slow disk.
fn begin_disk_transfer<C>(node: &mut ReplicaState<C>, to: NodeId) {
    node.next_disk_transfer_tick = node.ticks + DISK_TRANSFER_INTERVAL_TICKS;
    node.begin_transfer(TransferReason::Disk, Some(to));
}
