//! Simulates foreign nodes, which run at a member's address with the disk of another cluster. The disk is
//! either stale, from an earlier cluster with the same name, or belongs to a node that has run standalone.
//!
//! Foreign nodes run the real handshake and discovery, but no replica. The run fails if the cluster accepts
//! such a node. A [`Founding`] is the random id that distinguishes clusters with the same name.

use std::{collections::BTreeMap, sync::Arc};

use tollgate_limiter::{Founding, Nanos, WallTime};
use tollgate_replica::{
    discovery::{ConflictingClusters, DiscoveryResponse},
    handshake::PeerRejections,
    members::{Member, Members, NodeId},
};

use crate::{
    events::SimEvent, faults::Target, handshakes::HandshakeParty, node::member, random::Random,
    simulation::Simulation,
};

/// How often a foreign node and the cluster's nodes try to connect to each other.
const CONTACT_INTERVAL_MS: u64 = 200;

/// The id of the only member of a single-node cluster.
const STANDALONE_ID: NodeId = 1;

/// The foreign nodes, by peer address.
pub(crate) struct ForeignNodes {
    random: Random,
    by_address: BTreeMap<String, ForeignNode>,
}

struct ForeignNode {
    /// The identity and member list that the node uses in handshakes.
    party: HandshakeParty,
    kind: Kind,
    /// When the operator repairs the machine.
    repaired_at: Nanos,
}

enum Kind {
    /// Runs from the disk of an earlier cluster, and collects its peers' claims that it does not belong.
    /// `was_founding_known` says whether all members knew the cluster's founding id when the disk was
    /// swapped.
    Stale { rejections: PeerRejections, was_founding_known: bool },
    /// Runs as a single-node cluster without resources or configured peers.
    Empty,
    /// Has run alone and holds resources, but is now configured with the peers of the cluster. Once it has
    /// met the cluster, it must list it among its `conflicts`, and so stop granting.
    InUse { conflicts: ConflictingClusters, has_met_cluster: bool },
}

/// How a foreign node reacts to its handshakes with a node of the cluster.
#[derive(PartialEq)]
enum Reaction {
    KeepsRunning,
    Stops,
}

impl ForeignNodes {
    pub fn new(random: Random) -> ForeignNodes {
        ForeignNodes { random, by_address: BTreeMap::new() }
    }
}

impl Simulation {
    /// Restarts a member from the disk of an earlier cluster. It gets its own disk back after `duration_ms`.
    pub(crate) fn start_from_stale_disk(&mut self, target: Target, duration_ms: u64) {
        let members = self.members();
        let Some((id, _)) = self.resolve_target(target) else { return };
        let Some(address) = members.by_id.get(&id).map(|member| member.peer_address.clone()) else { return };
        // Two stale nodes out of three are a majority. The third node survives their rejections only if it
        // knows the cluster's founding id, so skip the fault otherwise.
        let is_founding_known = members.by_id.values().all(|other| self.knows_founding(other));
        let is_unsafe_second_stale_disk = !is_founding_known && !self.foreign_nodes.by_address.is_empty();
        let has_unregistered_disk = members.by_id.values().any(|member| member.incarnation.is_none());
        if is_unsafe_second_stale_disk || has_unregistered_disk {
            return;
        }

        let party = draw_stale_identity(&mut self.foreign_nodes.random, &members, id, is_founding_known);
        self.coverage.hit(if self.foreign_nodes.by_address.is_empty() {
            "stale disk returned"
        } else {
            "two stale disks at once"
        });
        self.crash_node(id, duration_ms);
        let kind =
            Kind::Stale { rejections: PeerRejections::default(), was_founding_known: is_founding_known };
        self.add_foreign_node(address, party, kind, duration_ms);
    }

    /// Whether the member knows the cluster's founding id, or will know it when its own disk is back.
    fn knows_founding(&self, member: &Member) -> bool {
        match self.foreign_nodes.by_address.get(&member.peer_address).map(|foreign| &foreign.kind) {
            Some(Kind::Stale { was_founding_known, .. }) => *was_founding_known,
            // The member's disk was wiped, so it never returns.
            Some(Kind::Empty | Kind::InUse { .. }) => true,
            None => self.handshake_party(member.id).is_some_and(|party| party.members.founding.is_some()),
        }
    }

    /// Sometimes runs a wiped machine as a single-node cluster for `duration_ms`, before it rejoins.
    pub(crate) fn maybe_run_standalone(&mut self, host: u64, duration_ms: u64) {
        if !self.newcomers.is_founded || !self.foreign_nodes.random.chance_per_mille(500) {
            return;
        }
        let incarnation = self.foreign_nodes.random.seed();
        let own_member = Member { id: STANDALONE_ID, incarnation: Some(incarnation), ..member(host) };
        let party = HandshakeParty::new(
            STANDALONE_ID,
            incarnation,
            Arc::new(Members { by_id: [(STANDALONE_ID, own_member)].into(), ..Members::default() }),
        );
        let in_use = Kind::InUse { conflicts: ConflictingClusters::new(incarnation), has_met_cluster: false };
        let kind = if self.foreign_nodes.random.chance_per_mille(500) { in_use } else { Kind::Empty };
        self.add_foreign_node(member(host).peer_address, party, kind, duration_ms);
    }

    /// The answer that the foreign node at this address gives to a new node's discovery request.
    pub(crate) fn foreign_node_answer(&mut self, address: &str) -> Option<DiscoveryResponse> {
        let foreign =
            self.foreign_nodes.by_address.get(address).filter(|foreign| self.now < foreign.repaired_at)?;
        let is_empty = match foreign.kind {
            Kind::Empty => true,
            Kind::Stale { .. } => false,
            Kind::InUse { .. } => return None,
        };
        let members = Members::clone(&foreign.party.members);
        let leader = is_empty.then(|| address.to_owned());
        if is_empty {
            self.coverage.hit("newcomer met a node that runs alone");
        }
        Some(DiscoveryResponse::Cluster { members, are_founders: false, leader, refusal: None, is_empty })
    }

    /// Fails the run if a new node has chosen a foreign node as its leader, although no member of the cluster
    /// named that address.
    pub(crate) fn check_chosen_leader(
        &mut self,
        leader: &str,
        answers: &BTreeMap<String, Result<DiscoveryResponse, String>>,
    ) {
        let is_empty_single_node = matches!(answers.get(leader), Some(Ok(answer @ DiscoveryResponse::Cluster { .. })) if !answer.is_in_use());
        // Members may still name the leader whose disk was wiped.
        let is_named = answers.values().flatten().any(|answer| {
            answer.is_in_use()
                && matches!(answer, DiscoveryResponse::Cluster { leader: Some(named), .. } if named == leader)
        });
        if is_empty_single_node && !is_named && self.foreign_nodes.by_address.contains_key(leader) {
            self.fail("membership", format!("a newcomer wants to join the node that runs alone at {leader}"));
        }
    }

    /// Lets the foreign node and a random subset of the running nodes connect to each other, and schedules
    /// the next contact.
    pub(crate) fn contact_foreign_node(&mut self, address: String) {
        let Some(mut foreign) =
            self.foreign_nodes.by_address.remove(&address).filter(|foreign| self.now < foreign.repaired_at)
        else {
            return self.withdraw_rejections(&address);
        };
        let running: Vec<_> =
            self.nodes.keys().copied().filter(|id| self.process_id(*id).is_some()).collect();
        for id in running {
            let is_contacted = self.foreign_nodes.random.chance_per_mille(700);
            if !is_contacted {
                continue;
            }
            let reaction = self.exchange_handshakes(&address, &mut foreign, id);
            if reaction == Reaction::Stops {
                self.withdraw_rejections(&address);
                return self.coverage.hit("stale node stopped");
            }
        }
        self.foreign_nodes.by_address.insert(address.clone(), foreign);
        self.event_queue.schedule(self.after_ms(CONTACT_INTERVAL_MS), SimEvent::ContactForeignNode(address));
    }

    /// Runs the handshake with node `id` in both directions.
    fn exchange_handshakes(&mut self, address: &str, foreign: &mut ForeignNode, id: NodeId) -> Reaction {
        let Some(node) = self.handshake_party(id) else { return Reaction::KeepsRunning };
        let Some(node_address) =
            node.members.by_id.get(&id).map(|own_member| own_member.peer_address.clone())
        else {
            return Reaction::KeepsRunning;
        };
        self.call_foreign_node(&node, address, &foreign.party);

        // The foreign node calls the node.
        match &mut foreign.kind {
            Kind::Stale { rejections, .. } => {
                if node_address == address {
                    return Reaction::KeepsRunning;
                }
                let Some(expected_id) =
                    foreign.party.members.at(&node_address).next().map(|member| member.id)
                else {
                    return Reaction::KeepsRunning;
                };
                let result = foreign.party.connect(expected_id, &node);
                self.check_is_refused(address, &node, &result);
                let reason_to_stop = foreign.party.record_result(rejections, expected_id, &node, &result);
                if reason_to_stop.is_some() {
                    return Reaction::Stops;
                }
            }
            Kind::InUse { conflicts, has_met_cluster } => {
                let Some(running) = self.running(id) else {
                    return Reaction::KeepsRunning;
                };
                conflicts.note(&node_address, &DiscoveryResponse::of(&running.replica.status(), None));
                *has_met_cluster |= node.members.by_id.len() > 1;
                self.check_standalone_grants_nothing(address, conflicts, *has_met_cluster);
            }
            Kind::Empty => {}
        }
        Reaction::KeepsRunning
    }

    /// Lets `node` call each member that it expects at the foreign node's address.
    fn call_foreign_node(&mut self, node: &HandshakeParty, address: &str, foreign: &HandshakeParty) {
        let id = node.identity.node;
        for expected_id in
            node.members.at(address).map(|member| member.id).filter(|expected_id| *expected_id != id)
        {
            let result = node.connect(expected_id, foreign);
            self.check_is_refused(address, node, &result);
            self.record_handshake_result(node, expected_id, foreign, &result);
        }
    }

    /// Fails the run if a node that ran alone has met the cluster, but has noticed no conflict.
    fn check_standalone_grants_nothing(
        &mut self,
        address: &str,
        conflicts: &ConflictingClusters,
        has_met_cluster: bool,
    ) {
        match (has_met_cluster, conflicts.first()) {
            (true, None) => self.fail(
                "membership",
                format!("the node that ran alone at {address} grants beside the cluster"),
            ),
            (_, Some(_)) => self.coverage.hit("node that ran alone grants nothing"),
            (false, None) => {}
        }
    }

    fn check_is_refused<E>(&mut self, address: &str, node: &HandshakeParty, result: &Result<(), E>) {
        // A node with a new disk, or that has not replayed its log, does not know its peers' disks and cannot
        // detect a foreign one.
        if result.is_ok() && node.members.by_id.values().all(|member| member.incarnation.is_some()) {
            self.fail(
                "membership",
                format!("node {} talks to the other cluster's disk at {address}", node.identity.node),
            );
        }
    }

    fn add_foreign_node(&mut self, address: String, party: HandshakeParty, kind: Kind, duration_ms: u64) {
        self.trace
            .log(self.now, || format!("the disk of another cluster runs at {address} for {duration_ms} ms"));
        let foreign = ForeignNode { party, kind, repaired_at: self.after_ms(duration_ms) };
        let is_new_address = self.foreign_nodes.by_address.insert(address.clone(), foreign).is_none();
        if is_new_address {
            self.event_queue.schedule(self.now, SimEvent::ContactForeignNode(address));
        }
    }
}

/// Draws the identity and member list that the machine of node `id` had in an earlier cluster.
fn draw_stale_identity(
    random: &mut Random,
    members: &Members,
    id: NodeId,
    is_founding_known: bool,
) -> HandshakeParty {
    let founding = (is_founding_known && random.chance_per_mille(700))
        .then(|| Founding { at: WallTime(0), id: random.seed() });
    // The earlier cluster had the same addresses, and perhaps other ids at them.
    let id_offset = *random.pick(&[0, 0, 1, 5]);
    let earlier = members.by_id.values().map(|current| Member {
        id: current.id + id_offset,
        incarnation: Some(random.seed()),
        ..current.clone()
    });
    let earlier = Members {
        by_id: earlier.map(|member| (member.id, member)).collect(),
        founding,
        ..Members::default()
    };
    let incarnation = earlier.by_id[&(id + id_offset)].incarnation.unwrap_or_default();
    HandshakeParty::new(id + id_offset, incarnation, Arc::new(earlier))
}
