//! Simulates disk wipes, after which a machine restarts at the same address without a node id. The
//! `wipeable_hosts` may be wiped repeatedly. They are normally a minority, so that the cluster keeps its
//! quorum.
//!
//! A `Host` is a machine's number, from 1. Unlike a node id, it survives a wipe.
//! The founders, which form the initial cluster, are hosts 1 to `scenario.voters`.

use tollgate_replica::members::NodeId;

use super::{DiscoveryEvent, Host};
use crate::{faults::Target, simulation::Simulation};

/// The maximum number of machines.
const HOSTS_MAX: usize = 6;

impl Simulation {
    /// Draws whether a fault occurs. Always `false` once the run's fault period has ended.
    pub(super) fn fault_chance_per_mille(&mut self, permille: u64) -> bool {
        !self.is_healed && self.newcomers.random.chance_per_mille(permille)
    }

    /// Adds an empty machine at a new address, which is not among the configured peers.
    pub(crate) fn add_host(&mut self) {
        let host_count = self.newcomers.empty_machines.len() + self.newcomers.node_id_by_host.len();
        if host_count < HOSTS_MAX {
            let delay_ms = 0;
            self.add_empty_machine(host_count as u64 + 1, delay_ms);
        }
    }

    /// Wipes the disk of the member that `target` selects, if the cluster can spare it.
    pub(crate) fn wipe_member(&mut self, target: Target) {
        let Some((id, _)) = self.resolve_target(target) else { return };
        let host =
            self.newcomers.node_id_by_host.iter().find(|(_, node_id)| **node_id == id).map(|(host, _)| *host);
        let Some(host) = host else { return };
        // A sole founder would found a second cluster on an empty disk, unless a member reaches it first.
        let is_sole_founder = host <= 1 && self.scenario.voters <= 1;
        if is_sole_founder {
            return;
        }
        if self.can_survive_data_loss() {
            // All members are healthy, so the cluster can afford to lose a disk, and earlier wipes no longer
            // count.
            self.newcomers.wipeable_hosts.clear();
        } else if self.could_another_wipeable_host_cost_quorum() {
            // Wipe the host only if it is wipeable already.
            return self.wipe_if_allowed(host);
        }
        self.newcomers.wipeable_hosts.insert(host);
        self.wipe(host);
    }

    fn could_another_wipeable_host_cost_quorum(&self) -> bool {
        if !self.newcomers.is_founded {
            return true;
        }
        let largest_minority = (self.scenario.voters - 1) / 2;
        self.newcomers.wipeable_hosts.len() as u64 >= largest_minority
    }

    /// Wipes all founders but the last, and crashes that one for `downtime_ms`. The quorum is then lost, so
    /// no permit may be granted, and the wiped machines must not found a new cluster.
    pub(crate) fn wipe_majority(&mut self, downtime_ms: u64) {
        let last_founder = self.scenario.voters;
        let Some(&survivor) = self.newcomers.node_id_by_host.get(&last_founder) else { return };
        if last_founder < 3 || !self.can_survive_data_loss() {
            return;
        }

        self.coverage.hit("most disks wiped");
        // With this many wipeable hosts, `wipe_member` adds no other.
        self.newcomers.wipeable_hosts = (1..last_founder).collect();
        for host in 1..last_founder {
            self.wipe(host);
        }
        self.crash_node(survivor, downtime_ms);
    }

    /// Sometimes schedules a wipe, if the host is wipeable. Called at the critical moments: when a machine
    /// has just been confirmed as a founder, or has taken an id.
    pub(super) fn maybe_schedule_wipe(&mut self, host: Host) {
        if self.newcomers.wipeable_hosts.contains(&host) && self.fault_chance_per_mille(400) {
            let delay_ms_max = *self.newcomers.random.pick(&[5, 100, 400, 1_500]);
            let delay_ms = self.newcomers.random.below(delay_ms_max);
            self.schedule_discovery_event(self.after_ms(delay_ms), DiscoveryEvent::Wipe(host));
        }
    }

    /// Wipes the host if it is wipeable and the run's fault period has not ended.
    pub(super) fn wipe_if_allowed(&mut self, host: Host) {
        if self.newcomers.wipeable_hosts.contains(&host) && !self.is_healed {
            self.wipe(host);
        }
    }

    /// Wipes the host's disk, and restarts the host after a random delay.
    fn wipe(&mut self, host: Host) {
        self.trace.log(self.now, || format!("the disk of host {host} is wiped"));
        if !self.newcomers.is_founded {
            self.coverage.hit("founder wiped before the first election");
        }
        if let Some(id) = self.newcomers.node_id_by_host.remove(&host) {
            self.retire_wiped_node(id);
        }
        let delay_ms_max = *self.newcomers.random.pick(&[10, 500, 3_000]);
        let downtime_ms = self.newcomers.random.below(delay_ms_max);
        // Until it rejoins, the machine sometimes runs as a separate cluster of one node.
        self.maybe_run_standalone(host, downtime_ms);
        self.add_empty_machine(host, downtime_ms);
    }

    /// Stops the node permanently. Its host will rejoin without an id.
    fn retire_wiped_node(&mut self, id: NodeId) {
        let leader = self.leader().and_then(|leader| self.running(leader));
        if leader.is_some_and(|leader| leader.replica.machine().learners().contains(&id)) {
            self.coverage.hit("learner wiped before its swap");
        }
        let surviving_writes = 0;
        self.kill(id, surviving_writes);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.is_permanently_down = true;
            node.has_lost_data = true;
        }
    }
}
