//! Planned transfers of leadership. A leader hands over when an operator asks for it, when it is to be removed, when
//! its disk is low or slow, or when it shuts down.
//!
//! First the leader stops proposing, and waits until its proposals are applied and their callers have replies. Then it asks the
//! target voter, which by now has the whole log, to start an election. Calls that arrived during the transfer go to the new
//! leader.
//!
//! A node whose disk is low still stands for election, because it may be the only one with a complete log. It hands
//! over once it has won. Raft's priorities could keep it from winning, but voters that compare priorities before logs
//! may elect no leader at all.
//!
//! `seeded_bug!` is false unless a test enables that deliberate bug, to check that the bug is detected.

use raft::{INVALID_ID, StateRole};
use tollgate_limiter::{Nanos, seeded_bug};
use tracing::{info, warn};

use super::{
    super::{
        call::{MemberChange, MemberRefusal, ReplicaError, Reply},
        members::NodeId,
    },
    ELECTION_TICKS, Effect, Replica,
    slow_disk::LateWrite,
};

/// How many ticks a leadership transfer waits for pending proposals to be applied. If it proceeds without them, their callers may
/// get an unknown outcome.
const DRAIN_TICKS: u64 = ELECTION_TICKS as u64;

/// The timeout of a whole leadership transfer, in ticks. It covers the wait for pending proposals, plus one election timeout,
/// after which Raft itself gives up.
const TRANSFER_TIMEOUT_TICKS: u64 = DRAIN_TICKS + ELECTION_TICKS as u64 + 2;

/// The minimum number of ticks between two leadership transfers caused by a full or slow disk. It prevents constant elections
/// when free space hovers around the reserve, or when the chosen successor cannot win.
const DISK_TRANSFER_INTERVAL_TICKS: u64 = 10 * ELECTION_TICKS as u64;

/// The target with which an operator lets the leader choose its successor.
const ANY_VOTER: NodeId = 0;

/// A leadership transfer in progress.
pub(super) struct LeadershipTransfer<C> {
    reason: TransferReason<C>,
    /// The node that is to become leader, or `None` if there is no other voter.
    to: Option<NodeId>,
    /// Whether Raft has been told to transfer leadership.
    is_requested: bool,
    /// The tick at which the transfer began.
    began_at_tick: u64,
}

/// Why leadership is handed over. `C` is the caller that waits for the result.
enum TransferReason<C> {
    /// An operator has asked for the transfer.
    Operator(C),
    /// The leader itself is to be removed from the cluster.
    Removal(C),
    /// The leader's disk is slow, or low on space.
    Disk,
    ShutDown,
}

impl<C> Replica<C> {
    /// Transfers leadership to the voter `to`, or to the most suitable voter if `to` is [`ANY_VOTER`].
    pub(super) fn transfer_leadership(&mut self, to: NodeId, caller: C) {
        let target = match to {
            ANY_VOTER => self.best_voter().ok_or(MemberRefusal::LastVoter(self.config.id)),
            id if !self.machine.members().by_id.contains_key(&id) => Err(MemberRefusal::NotFound(id)),
            id if !self.machine.voters().contains(&id) => Err(MemberRefusal::NotAVoter(id)),
            id => Ok(id),
        };
        match target {
            Ok(id) if id == self.config.id => {
                self.reply(caller, Ok(Reply::Changed(Ok(MemberChange::Transferred(id)))));
            }
            Ok(id) => self.begin_transfer(TransferReason::Operator(caller), Some(id)),
            Err(refusal) => self.refuse_change(caller, refusal),
        }
    }

    /// A leader cannot complete its own removal: it hands over, and the call is repeated at the new leader.
    pub(super) fn transfer_before_own_removal(&mut self, caller: C) {
        match self.best_voter() {
            Some(id) => self.begin_transfer(TransferReason::Removal(caller), Some(id)),
            None => {
                let refusal = MemberRefusal::LastVoter(self.config.id);
                self.refuse_change(caller, refusal);
            }
        }
    }

    /// Transfers leadership if this leader is low on disk space, because it then rejects all writes. It stays leader while no
    /// other voter has space, because an election would not help.
    pub(super) fn transfer_if_disk_is_low(&mut self) {
        // A leader is established once it has applied the first entry of its term.
        let is_established = self.leadership.as_ref().is_some_and(|leadership| leadership.is_established);
        if self.disk_is_low
            && is_established
            && let Some(to) = self.best_voter_with_disk_space()
            && self.may_begin_disk_transfer()
        {
            self.begin_disk_transfer(to);
            info!(to, "leadership is handed over, because the disk is low on space");
        }
    }

    /// If this leader's disk is [much slower](super::slow_disk) than the other voters' disks, transfers leadership to one of
    /// those voters. Called on every tick.
    pub(super) fn transfer_if_disk_is_slow(&mut self, now: Nanos) {
        if self.leadership.is_none() {
            return;
        }
        let late_write = self.disk_lag.tick(now);
        let Some(LateWrite { pending_for, quorum_latency }) = late_write else { return };

        let raft = &self.node.raft;
        let keeps_up = |id: &NodeId| {
            raft.prs().get(*id).is_some_and(|progress| progress.matched >= raft.raft_log.committed)
        };
        if let Some(to) = self.best_voter_with_disk_space().filter(keeps_up)
            && self.may_begin_disk_transfer()
        {
            self.begin_disk_transfer(to);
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

    /// Whether no transfer or shutdown is in progress, and the disk has not caused a transfer recently.
    fn may_begin_disk_transfer(&self) -> bool {
        self.transfer.is_none() && !self.is_shutting_down && self.ticks >= self.next_disk_transfer_tick
    }

    /// Begins a leadership transfer because of a full or slow disk.
    fn begin_disk_transfer(&mut self, to: NodeId) {
        self.next_disk_transfer_tick = self.ticks + DISK_TRANSFER_INTERVAL_TICKS;
        self.begin_transfer(TransferReason::Disk, Some(to));
    }

    /// Stops the replica. A leader first transfers its leadership.
    pub(super) fn shut_down(&mut self) {
        self.is_shutting_down = true;
        if self.transfer.is_some() {
            return;
        }
        match self.node.raft.state {
            StateRole::Leader => {
                let to = self.best_voter();
                self.begin_transfer(TransferReason::ShutDown, to);
            }
            _ => self.stop(),
        }
    }

    /// Tells Raft to transfer leadership, once this leader's pending proposals are applied or the wait for them has timed out.
    /// Call this before processing Raft's `Ready`, so that the `Ready` includes the transfer message.
    pub(super) fn advance_transfer(&mut self) {
        let Some(transfer) = &mut self.transfer else { return };
        let Some(leadership) = &self.leadership else { return };
        let has_drained = leadership.is_idle() || self.ticks - transfer.began_at_tick >= DRAIN_TICKS;
        if let Some(to) = transfer.to
            && has_drained
            && !transfer.is_requested
        {
            transfer.is_requested = true;
            self.node.transfer_leader(to);
        }
    }

    /// Completes the current transfer if it has succeeded or timed out, and replies to its caller.
    pub(super) fn finish_transfer(&mut self) {
        let Some(transfer) = &self.transfer else { return };
        let has_timed_out = self.ticks - transfer.began_at_tick >= TRANSFER_TIMEOUT_TICKS;
        if !self.is_transfer_complete(transfer) && !has_timed_out {
            return;
        }
        if seeded_bug!("handover-never-ends") && !self.is_shutting_down {
            return;
        }

        let Some(transfer) = self.transfer.take() else { return };
        let still_leads = self.leadership.is_some();
        // Only a shutdown can lack a successor, and it does not use `to`.
        let to = transfer.to.unwrap_or(INVALID_ID);
        match transfer.reason {
            TransferReason::Operator(caller) => {
                let result = self.transfer_result(to);
                self.reply(caller, result);
            }
            TransferReason::Removal(caller) if still_leads => {
                self.refuse_change(caller, MemberRefusal::TransferTimedOut(to));
            }
            TransferReason::Removal(caller) => {
                let leader = self.known_leader();
                self.reply(caller, Err(ReplicaError::NotLeader { leader }));
            }
            TransferReason::Disk if still_leads => {
                warn!(to, "the disk is slow or low on space, and leadership could not be handed over")
            }
            TransferReason::Disk => {}
            TransferReason::ShutDown => return self.stop(),
        }
        // Continue a shutdown that was requested during this transfer.
        if self.is_shutting_down {
            self.shut_down();
        }
    }

    /// Whether the transfer has nothing left to wait for.
    fn is_transfer_complete(&self, transfer: &LeadershipTransfer<C>) -> bool {
        let still_leads = self.leadership.is_some();
        let is_idle = self.leadership.as_ref().is_none_or(|leadership| leadership.is_idle());
        let leader = self.node.raft.leader_id;
        match transfer.reason {
            // A sole voter has no successor, and only waits for its proposals.
            TransferReason::ShutDown => !still_leads || (transfer.to.is_none() && is_idle),
            TransferReason::Disk => !still_leads,
            // The reply depends on who leads next, so wait until that is known.
            TransferReason::Operator(_) | TransferReason::Removal(_) => !still_leads && leader != INVALID_ID,
        }
    }

    /// The reply to an operator whose transfer to the node `to` has ended.
    fn transfer_result(&self, to: NodeId) -> Result<Reply, ReplicaError> {
        let leader = self.node.raft.leader_id;
        if leader == to {
            Ok(Reply::Changed(Ok(MemberChange::Transferred(to))))
        } else if leader != INVALID_ID {
            Ok(Reply::Changed(Err(MemberRefusal::TransferTimedOut(to))))
        } else {
            Err(ReplicaError::OutcomeUnknown)
        }
    }

    /// Begins a transfer. If another is in progress, rejects the caller instead, if there is one.
    fn begin_transfer(&mut self, reason: TransferReason<C>, to: Option<NodeId>) {
        if self.transfer.is_none() {
            self.transfer =
                Some(LeadershipTransfer { reason, to, is_requested: false, began_at_tick: self.ticks });
        } else if let TransferReason::Operator(caller) | TransferReason::Removal(caller) = reason {
            self.refuse_change(caller, MemberRefusal::ChangeInProgress);
        }
    }

    fn stop(&mut self) {
        if let Some(leadership) = self.leadership.take() {
            self.end_leadership(leadership);
        }
        self.effects.push(Effect::Stopped);
    }

    /// Returns the best other voter to become leader. The criteria, in order, are recent contact, free disk space and the longest
    /// log.
    fn best_voter(&self) -> Option<NodeId> {
        self.other_voters().max_by_key(|id| {
            let progress = self.node.raft.prs().get(*id);
            progress.map(|progress| (progress.recent_active, self.has_disk_space(*id), progress.matched))
        })
    }

    /// Returns the other voter with the longest log, among the voters that recently reported enough disk space.
    fn best_voter_with_disk_space(&self) -> Option<NodeId> {
        let with_room = self.other_voters().filter(|id| self.has_disk_space(*id));
        with_room.max_by_key(|id| self.node.raft.prs().get(*id).map(|progress| progress.matched))
    }

    fn other_voters(&self) -> impl Iterator<Item = NodeId> {
        self.machine.voters().iter().copied().filter(|id| *id != self.config.id)
    }

    fn has_disk_space(&self, id: NodeId) -> bool {
        self.recent_peer(id).is_some_and(|peer| peer.has_reported_disk_space())
    }
}
