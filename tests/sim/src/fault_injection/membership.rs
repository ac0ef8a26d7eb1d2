//! Faults that change the cluster's members, including data loss, after which the operator replaces a node.
//!
//! `Simulation::removals` has the members that the operator has been asked to remove.

use tollgate_replica::{
    machine::Machine,
    members::{Members, NodeId},
    replica::founding,
};

use super::VOTERS_MIN;
use crate::{
    disk::Disk,
    events::SimEvent,
    faults::Target,
    node::{Node, member},
    operator::{FIRST_PHANTOM_ID, OperatorTask},
    simulation::Simulation,
};

/// The maximum number of members.
const MEMBERS_MAX: usize = 6;

/// The ways in which a node can lose its data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DataLoss {
    /// The disk is replaced by an empty one.
    WipedDisk,
    /// A bit flips in the middle of the log.
    CorruptRecord,
    /// The log files are deleted.
    DeletedLog,
}

impl Simulation {
    /// Whether the cluster can survive one node's loss of data. All members must be healthy, or a quorum
    /// could be lost.
    pub(crate) fn can_survive_data_loss(&self) -> bool {
        let members = self.members();
        let are_all_healthy = members.by_id.keys().all(|id| self.nodes.get(id).is_some_and(is_healthy));
        let is_membership_settled = self
            .nodes
            .values()
            .filter_map(|node| node.running.as_ref())
            .all(|running| has_settled_membership(running.replica.machine(), &members));
        // Wiped founders that have not noticed their loss could form a quorum of the original members.
        let are_losses_noticed =
            self.nodes.values().all(|node| !node.has_lost_data || node.is_permanently_down);
        are_all_healthy
            && is_membership_settled
            && are_losses_noticed
            && members.by_id.len() >= VOTERS_MIN
            && self.removals.len() <= 1
    }

    /// Destroys a node's data, and replaces the node.
    pub(super) fn destroy_data(&mut self, target: Target, loss: DataLoss) {
        if !self.can_survive_data_loss() {
            return;
        }
        let Some((id, _)) = self.resolve_target(target) else { return };
        // A sole founder would found a second cluster on an empty disk, unless a member reached it first.
        let is_sole_founder = self.scenario.voters == 1 && id == 1;
        if loss == DataLoss::WipedDisk && is_sole_founder {
            return;
        }
        self.coverage.hit(match loss {
            DataLoss::WipedDisk => "wiped disk",
            DataLoss::CorruptRecord => "corrupt disk",
            DataLoss::DeletedLog => "lost log",
        });

        // Kill the process, and damage or replace its disk.
        let surviving_writes = 0;
        self.kill(id, surviving_writes);
        let incarnation = self.random.seed();
        let mut disk = Disk::new();
        let is_founder = id <= self.scenario.voters;
        if is_founder && let Err(fatal) = disk.prepare(founding(self.founders.clone())) {
            self.fail("harness", format!("a new disk cannot be written: {fatal}"));
        }
        let Some(node) = self.nodes.get_mut(&id) else { return };
        match loss {
            DataLoss::WipedDisk => (node.disk, node.incarnation) = (disk, incarnation),
            DataLoss::CorruptRecord => node.disk.corrupt_log(),
            DataLoss::DeletedLog => node.disk.lose_log(),
        }
        node.has_lost_data = true;

        // Let the damaged node try to start, while the operator replaces it.
        self.event_queue.schedule(self.after_ms(200), SimEvent::StartNode(id));
        self.removals.insert(id);
        self.submit_task(OperatorTask::RemoveMember(id));
        self.add_member();
    }

    /// Simulates an operator's mistake: a healthy member is removed before the failed member.
    pub(super) fn remove_wrong_member(&mut self, target: Target) {
        if !self.can_survive_data_loss() {
            return;
        }
        let members = self.members().by_id;
        let Some((failed, _)) = self.resolve_target(target) else { return };
        let Some(other) = members.keys().copied().find(|id| *id != failed) else { return };
        // Only two voters remain for a while, which is too few to outvote a wrong clock.
        for node in self.nodes.values_mut() {
            node.clock.set_wall_offset_ms(0);
        }
        self.submit_task(OperatorTask::RemoveMember(other));
        self.destroy_data(target, DataLoss::CorruptRecord);
        self.removals.insert(other);
    }

    /// Adds a member that has no machine, and removes it after `duration_ms`.
    pub(super) fn add_phantom_member(&mut self, duration_ms: u64) {
        // Ids from `FIRST_PHANTOM_ID` on have no machine. Adding the time in milliseconds makes the id
        // unique.
        let id = FIRST_PHANTOM_ID + self.now.0 / 1_000_000;
        self.submit_task(OperatorTask::AddMember(member(id)));
        self.submit_task_after_ms(duration_ms, OperatorTask::RemoveMember(id));
    }

    pub(super) fn add_member(&mut self) {
        if self.members().by_id.len() >= MEMBERS_MAX {
            return;
        }
        let id = self.nodes.keys().copied().max().unwrap_or_default() + 1;
        self.add_machine(id, Disk::new());
        self.submit_task(OperatorTask::AddMember(member(id)));
    }

    pub(super) fn remove_member(&mut self, target: Target) {
        let stays = |id: &&NodeId| self.nodes.contains_key(id) && !self.removals.contains(id);
        let remaining = self.members().by_id.keys().filter(stays).count();
        if remaining > VOTERS_MIN
            && let Some((id, _)) = self.resolve_target(target)
            && !self.removals.contains(&id)
        {
            self.removals.insert(id);
            self.submit_task(OperatorTask::RemoveMember(id));
        }
    }
}

fn is_healthy(node: &Node) -> bool {
    node.running.is_some() && !node.has_lost_data
}

/// Whether a node knows exactly these members and their disks, and has no membership change in progress.
fn has_settled_membership(machine: &Machine, members: &Members) -> bool {
    let known = &machine.members().by_id;
    // A learner cannot replace a voter, and a joint configuration needs a quorum of both voter sets.
    let conf_state = machine.conf_state();
    conf_state.learners.is_empty()
        && conf_state.voters_outgoing.is_empty()
        && known.keys().eq(members.by_id.keys())
        && known.values().all(|member| member.incarnation.is_some())
}
