//! A planned transfer of leadership. A leader hands over when an operator asks for it, when it is to be
//! removed, when its disk is low or slow, or when it shuts down.
//!
//! First the leader stops proposing, and waits until its proposals are applied and their callers have
//! replies. Then it asks the target voter, which by now has the whole log, to start an election. Calls that
//! arrived during the transfer go to the new leader. The transfer ends when this node no longer leads, or
//! after a timeout.
//!
//! No permit is granted during a transfer, so an operator's transfer that would fail is refused at once.

use raft::{INVALID_ID, ProgressState, StateRole};

use super::{ReplicaState, lag::Lag};
use crate::{
    call::{MemberChange, MemberRefusal, ReplicaError, Reply, TransferObstacle},
    members::NodeId,
    replica::ELECTION_TICKS,
};

/// How many ticks a leadership transfer waits for pending proposals to be applied. If it proceeds without
/// them, their callers may get an unknown outcome.
pub const DRAIN_TICKS: u64 = ELECTION_TICKS as u64;

/// The timeout of a whole leadership transfer, in ticks. It covers the wait for pending proposals, plus one
/// election timeout, after which Raft itself gives up.
pub const TRANSFER_TIMEOUT_TICKS: u64 = DRAIN_TICKS + ELECTION_TICKS as u64 + 2;

/// A leadership transfer in progress.
pub struct LeadershipTransfer<C> {
    pub reason: TransferReason<C>,
    /// The node that is to become leader, or `None` if there is no other voter.
    pub to: Option<NodeId>,
    /// Whether Raft has been told to transfer leadership.
    pub is_requested: bool,
    /// The tick at which the transfer began.
    pub began_at_tick: u64,
}

/// Why leadership is handed over.
pub enum TransferReason<C> {
    /// An operator has asked for the transfer.
    Operator(C),
    /// The leader itself is to be removed from the cluster.
    Removal(C),
    /// The leader's disk is slow, or low on space.
    Disk,
    ShutDown,
}

impl<C> ReplicaState<C> {
    /// Begins a transfer, unless another is in progress. A transfer with a caller is also refused if its
    /// target cannot take over.
    pub fn begin_transfer(&mut self, reason: TransferReason<C>, to: Option<NodeId>) {
        let refusal = match self.transfer {
            Some(_) => Some(MemberRefusal::ChangeInProgress),
            None => to.and_then(|to| Some(MemberRefusal::TransferFailed(to, Some(self.obstacle(to)?)))),
        };
        match (reason, refusal) {
            (TransferReason::Operator(caller) | TransferReason::Removal(caller), Some(refusal)) => {
                self.refuse_change(caller, refusal);
            }
            (reason, _) => {
                let transfer =
                    LeadershipTransfer { reason, to, is_requested: false, began_at_tick: self.ticks };
                self.transfer.get_or_insert(transfer);
            }
        }
    }

    /// Why the voter `id` could not take over from this leader within the time of a transfer.
    fn obstacle(&self, id: NodeId) -> Option<TransferObstacle> {
        let health = self.health_of(id);
        let progress = self.raw.raft.prs().get(id);
        let needs_snapshot = progress.is_some_and(|progress| progress.state == ProgressState::Snapshot);
        // Under load, a lag covers two of the follower's fsyncs, and each may take up to an election timeout.
        let lags = self.lags.get(&id).is_some_and(|lag| lag.ticks(self.ticks) > 2 * ELECTION_TICKS as u64);
        // In an idle cluster, no later fsync could show that a slow one was an exception.
        let is_busy = self.writes.sync_timer.is_busy();
        let has_slow_disk =
            health.sync_time.is_some_and(|time| time.stays_slow || (time.is_slow() && is_busy));
        if !self.is_reachable(id) {
            Some(TransferObstacle::Unreachable)
        } else if health.is_stalled {
            Some(TransferObstacle::Stalled)
        } else if has_slow_disk {
            Some(TransferObstacle::SlowDisk)
        } else if needs_snapshot || lags {
            Some(TransferObstacle::FarBehind)
        } else {
            None
        }
    }

    /// Advances the other voters' lags, on every tick. The time in which a voter is unreachable does not
    /// count, because a restarted node usually catches up at once.
    pub(super) fn check_lags(&mut self) {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            return self.lags.clear();
        }
        let committed = raft.raft_log.committed;
        let reachable: Vec<NodeId> = self.other_voters().filter(|id| self.is_reachable(*id)).collect();
        self.lags.retain(|id, _| reachable.contains(id));
        for id in reachable {
            let matched = raft.prs().get(id).map_or(0, |progress| progress.matched);
            let lag = self.lags.entry(id).or_insert(Lag::new(committed, self.ticks));
            lag.check(matched, committed, self.ticks);
        }
    }

    /// The reply to an operator whose transfer to the node `to` has ended.
    pub fn transfer_result(&self, to: NodeId) -> Result<Reply, ReplicaError> {
        let leader = self.raw.raft.leader_id;
        if leader == to {
            Ok(Reply::Changed(Ok(MemberChange::Transferred(to))))
        } else if leader != INVALID_ID {
            Ok(Reply::Changed(Err(MemberRefusal::TransferFailed(to, None))))
        } else {
            Err(ReplicaError::OutcomeUnknown)
        }
    }

    /// Returns the best other voter to become leader. The criteria, in order, are the lack of an obstacle,
    /// recent contact, free disk space and the longest log.
    pub fn best_voter(&self) -> Option<NodeId> {
        self.other_voters().max_by_key(|id| {
            let progress = self.raw.raft.prs().get(*id);
            let is_fit = self.obstacle(*id).is_none();
            progress
                .map(|progress| (is_fit, progress.recent_active, self.has_disk_space(*id), progress.matched))
        })
    }

    /// Like [`Self::best_voter`], among the voters that recently reported enough disk space.
    pub fn best_voter_with_disk_space(&self) -> Option<NodeId> {
        let with_room = self.other_voters().filter(|id| self.has_disk_space(*id));
        with_room.max_by_key(|id| {
            (self.obstacle(*id).is_none(), self.raw.raft.prs().get(*id).map(|progress| progress.matched))
        })
    }

    fn other_voters(&self) -> impl Iterator<Item = NodeId> {
        self.machine.voters().iter().copied().filter(|id| *id != self.config.id)
    }

    fn has_disk_space(&self, id: NodeId) -> bool {
        self.recent_peer(id).is_some_and(|peer| peer.has_reported_disk_space())
    }
}
