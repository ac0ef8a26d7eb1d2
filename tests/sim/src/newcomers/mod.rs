//! Simulates clusters whose nodes choose their own ids. A machine with an empty disk runs the real discovery
//! protocol, [`Newcomer`], and becomes a [`Node`](crate::node::Node) when it has its id. No operator changes
//! the members.
//!
//! The founders are the machines that form the cluster: hosts 1 to `scenario.voters`.
//!
//! [`rounds`] carries the discovery messages, and [`wipes`] wipes disks. This file checks the invariants:
//!
//! * no cluster is founded while any disk still belongs to an earlier cluster;
//! * no id is assigned twice;
//! * the number of voters never drops, and no node that has its disk is removed.

mod rounds;
mod wipes;

use std::collections::{BTreeMap, BTreeSet};

use tollgate_limiter::LogVersion;
use tollgate_replica::{
    discovery::{Admission, Newcomer},
    members::{Incarnation, Member, Members, NodeId},
    replica::founding,
};

use self::rounds::Discovery;
pub(crate) use self::rounds::DiscoveryEvent;
use crate::{disk::Disk, node::member, random::Random, simulation::Simulation};

/// A machine's number, from 1, which determines its addresses. Unlike a node id, it survives a disk wipe.
type Host = u64;

/// The simulated network routes by node id. A machine without an id uses this offset plus its host number.
const NETWORK_ID_OFFSET: NodeId = 2_000_000;

/// The discovery rounds that a new node waits before founding a cluster. Kept low to leave time for the rest
/// of the run.
const ROUNDS_TO_LISTEN: u32 = 1;

/// All machines of a cluster whose nodes start without ids.
pub(crate) struct Newcomers {
    random: Random,
    /// The machines that have no id yet.
    empty_machines: BTreeMap<Host, EmptyMachine>,
    /// The ids of the other machines.
    node_id_by_host: BTreeMap<Host, NodeId>,
    /// The hosts that may lose their disks at any moment: a minority of the founders.
    wipeable_hosts: BTreeSet<Host>,
    /// Counts the discovery rounds of all machines, so that each round has a unique number.
    rounds: u64,
    /// Whether the cluster has ever had a working leader.
    pub is_founded: bool,
}

struct EmptyMachine {
    incarnation: Incarnation,
    /// `None` while the machine is down.
    process: Option<Discovery>,
}

impl Newcomers {
    pub fn new(random: Random) -> Newcomers {
        Newcomers {
            random,
            empty_machines: BTreeMap::new(),
            node_id_by_host: BTreeMap::new(),
            wipeable_hosts: BTreeSet::new(),
            rounds: 0,
            is_founded: false,
        }
    }

    /// The network ids of the machines that have no node id yet.
    pub fn network_ids(&self) -> impl Iterator<Item = NodeId> {
        self.empty_machines.keys().map(|host| NETWORK_ID_OFFSET + host)
    }

    fn network_id(&self, host: Host) -> NodeId {
        self.node_id_by_host.get(&host).copied().unwrap_or(NETWORK_ID_OFFSET + host)
    }

    fn host_at(&self, address: &str) -> Option<Host> {
        self.empty_machines
            .keys()
            .chain(self.node_id_by_host.keys())
            .copied()
            .find(|host| member(*host).peer_address == address)
    }
}

impl Simulation {
    /// Schedules the start of each founder, with an empty disk and after a random delay.
    pub(crate) fn begin_without_ids(&mut self) {
        let founders = self.scenario.voters;
        // If the cluster can spare a founder, expose one to disk wipes in 70 % of the runs.
        if founders >= 3 && self.newcomers.random.chance_per_mille(700) {
            let host = self.newcomers.random.between(1, founders);
            self.newcomers.wipeable_hosts.insert(host);
        }
        for host in 1..=founders {
            let delay_ms_max = *self.newcomers.random.pick(&[10, 300, 3_000]);
            let delay_ms = self.newcomers.random.below(delay_ms_max);
            self.add_empty_machine(host, delay_ms);
        }
    }

    fn add_empty_machine(&mut self, host: Host, delay_ms: u64) {
        let incarnation = self.newcomers.random.seed();
        self.newcomers.empty_machines.insert(host, EmptyMachine { incarnation, process: None });
        self.schedule_discovery_event(self.after_ms(delay_ms), DiscoveryEvent::Start(host));
    }

    /// Creates the discovery state of a machine, with the founders as its peers. The id 0 means that it has
    /// no id yet.
    fn newcomer(&self, host: Host, incarnation: Incarnation) -> Newcomer {
        let own_member = Member {
            id: 0,
            incarnation: Some(incarnation),
            log_version: Some(LogVersion::LATEST),
            ..member(host)
        };
        let peers: Vec<_> = (1..=self.scenario.voters).map(|host| member(host).peer_address).collect();
        let only_joins = false;
        Newcomer::new(own_member, &peers, only_joins, ROUNDS_TO_LISTEN)
    }

    /// Turns an empty machine into a node. Fails the run if it founds a second cluster, or if its id is
    /// already taken.
    fn start_with_id(&mut self, host: Host, Admission { id, founders }: Admission) {
        let Some(EmptyMachine { incarnation, .. }) = self.newcomers.empty_machines.remove(&host) else {
            return;
        };
        self.trace.log(self.now, || format!("host {host} takes id {id}"));
        // A list of founders that differs from the known one means that this machine founds a cluster.
        if let Some(founders) = &founders
            && *founders != self.founders
        {
            if self.newcomers.is_founded || !self.newcomers.node_id_by_host.is_empty() {
                return self.fail("membership", format!("host {host} founds a second cluster"));
            }
            self.coverage.hit("cluster founded by nodes without ids");
            self.founders = founders.clone();
        } else if self.nodes.contains_key(&id) {
            return self.fail("membership", format!("id {id} is given twice"));
        } else if founders.is_none() && id <= self.scenario.voters {
            self.coverage.hit("founder came after the first election");
        }
        self.add_admitted_node(id, incarnation, founders);
        self.newcomers.node_id_by_host.insert(host, id);
        self.maybe_schedule_wipe(host);
    }

    /// Adds the node of a machine that has received its id. A founder's disk begins with the list of
    /// `founders`.
    fn add_admitted_node(&mut self, id: NodeId, incarnation: Incarnation, founders: Option<Members>) {
        let mut disk = Disk::new();
        if let Some(founders) = founders
            && let Err(fatal) = disk.prepare(founding(founders))
        {
            self.fail("harness", format!("a new disk cannot be written: {fatal}"));
        }
        // The id may have belonged to a founder that was wiped before its cluster started. Continue its start
        // count, so that events for its old process do not reach the new one.
        let start_count = self.nodes.get(&id).map_or(0, |lost| lost.start_count);
        self.add_machine(id, disk);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.incarnation = incarnation;
            node.start_count = start_count;
        }
    }

    /// Checks a membership change that a node has applied: only nodes that lost their disks may be replaced.
    pub(crate) fn check_replacements(&mut self, members: &Members, voters: &[NodeId]) {
        if (voters.len() as u64) < self.scenario.voters {
            self.fail("membership", format!("the voters have shrunk to {voters:?}"));
        }
        if let Some(id) = self.newcomers.node_id_by_host.values().find(|id| members.removed.contains(id)) {
            self.fail("membership", format!("node {id} was removed, though it has its disk"));
        }
        if !members.removed.is_empty() {
            self.coverage.hit("wiped node replaced at its address");
        }
    }

    /// Whether every machine has an id, and votes.
    pub(crate) fn are_all_admitted(&self) -> bool {
        let votes = |id: &NodeId| {
            let running = self.nodes.get(id).and_then(|node| node.running.as_ref());
            running.is_some_and(|running| running.replica.machine().voters().contains(id))
        };
        self.newcomers.empty_machines.is_empty() && self.newcomers.node_id_by_host.values().all(votes)
    }
}
