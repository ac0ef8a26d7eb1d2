//! Runs the real transport's handshake before each message between two nodes.
//!
//! A rejection is a peer's claim that a node does not belong to the cluster, for example because its disk was
//! wiped. Rejections can make the node stop itself.

use std::sync::Arc;

use tollgate_limiter::LogVersion;
use tollgate_replica::{
    handshake::{Addressee, Expelled, Introduction, Mismatch, PeerRejections, accept, admit},
    members::{Incarnation, Members, NodeId},
    storage::data_dir::Identity,
};

use crate::{node::member, simulation::Simulation};

/// One party to a handshake.
pub(crate) struct HandshakeParty {
    pub identity: Identity,
    pub members: Arc<Members>,
}

impl HandshakeParty {
    pub fn new(node: NodeId, incarnation: Incarnation, members: Arc<Members>) -> HandshakeParty {
        HandshakeParty { identity: Identity { cluster: String::new(), node, incarnation }, members }
    }

    /// Introduces this node to `callee`, which it expects to be the member `expected_id`. Fails if `callee`
    /// refuses.
    pub fn connect(&self, expected_id: NodeId, callee: &HandshakeParty) -> Result<(), Mismatch> {
        let incarnation = self.members.by_id.get(&expected_id).and_then(|member| member.incarnation);
        admit(
            &callee.identity,
            &callee.members,
            &self.introduction(),
            Addressee { node: expected_id, incarnation },
        )
    }

    /// Adds or withdraws the callee's rejection, according to the handshake's `result`. Returns the reason if
    /// this node must now stop.
    pub fn record_result(
        &self,
        rejections: &mut PeerRejections,
        expected_id: NodeId,
        callee: &HandshakeParty,
        result: &Result<(), Mismatch>,
    ) -> Option<Expelled> {
        let address = &self.members.by_id.get(&expected_id)?.peer_address;
        let refusal = result.as_ref().err();
        match refusal.and_then(|refusal| Expelled::of(refusal.reason(), refusal.node(), &self.identity)) {
            Some(reason) => rejections.add(address, callee.members.founding, reason, &self.members),
            None => {
                rejections.withdraw(address);
                None
            }
        }
    }

    fn introduction(&self) -> Introduction {
        let Identity { cluster, node, incarnation } = self.identity.clone();
        let founding = self.members.founding;
        let address = String::new();
        let version = String::new();
        Introduction {
            cluster,
            founding,
            node,
            incarnation,
            address,
            version,
            log_version: LogVersion::LATEST,
        }
    }
}

impl Simulation {
    /// Performs the handshake, and returns whether both sides accept each other. A refusal may stop either
    /// node.
    pub(crate) fn perform_handshake(&mut self, from: NodeId, to: NodeId) -> bool {
        if self.process_id(to).is_none() {
            return false;
        }
        let Some(caller) = self.handshake_party(from) else { return false };
        let Some(callee) = self.handshake_party(to) else { return false };

        let result = caller.connect(to, &callee);
        self.record_handshake_result(&caller, to, &callee, &result);
        // A callee with an empty disk learns that the caller knew it with another disk. That counts as a
        // rejection too.
        if callee.members.by_id.is_empty() && result == Err(Mismatch::WipedData { node: to }) {
            let address = member(from).peer_address;
            let founding = caller.members.founding;
            self.update_rejections(to, |rejections| {
                rejections.add(&address, founding, Expelled::Wiped(to), &callee.members)
            });
        }
        result.is_ok() && accept(&caller.identity, &caller.members, to, &callee.introduction()).is_ok()
    }

    /// The identity and member list that a node presents. The list is empty if the node is down.
    pub(crate) fn handshake_party(&self, id: NodeId) -> Option<HandshakeParty> {
        let node = self.nodes.get(&id)?;
        let members = node.running.as_ref().map(|running| running.replica.machine().members().clone());
        Some(HandshakeParty::new(id, node.incarnation, members.unwrap_or_default()))
    }

    /// Updates the rejections of `caller` with the result of its handshake, which may stop it.
    pub(crate) fn record_handshake_result(
        &mut self,
        caller: &HandshakeParty,
        expected_id: NodeId,
        callee: &HandshakeParty,
        result: &Result<(), Mismatch>,
    ) {
        self.update_rejections(caller.identity.node, |rejections| {
            caller.record_result(rejections, expected_id, callee, result)
        });
    }

    /// Withdraws all rejections by the machine at this address, which no longer responds.
    pub(crate) fn withdraw_rejections(&mut self, address: &str) {
        let running = self.nodes.values_mut().filter_map(|node| node.running.as_mut());
        for running in running {
            running.rejections.withdraw(address);
        }
    }

    /// Whether the node must not send Raft messages, because its disk is empty and a peer says that it once
    /// had another.
    pub(crate) fn is_silenced(&self, id: NodeId) -> bool {
        let running = self.running(id);
        running.is_some_and(|running| {
            running.rejections.must_withhold_raft_messages(running.replica.machine().index())
        })
    }

    /// Updates the peers' rejections of a node, and stops the node if they expel it. The run fails
    /// unless the node was removed or has lost data.
    fn update_rejections(
        &mut self,
        id: NodeId,
        change: impl FnOnce(&mut PeerRejections) -> Option<Expelled>,
    ) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(reason) = node.running.as_mut().and_then(|running| change(&mut running.rejections)) else {
            return;
        };
        node.is_permanently_down = true;
        if node.has_lost_data {
            self.coverage.hit("wiped node refused by its peers");
        } else if self.members().removed.contains(&id) {
            self.coverage.hit("removed node ended");
        } else {
            self.fail("survival", format!("node {id} has its disk and is a member, but ends: {reason}"));
        }
        self.trace.log(self.now, || format!("node {id} is expelled"));
        let surviving_writes = 0;
        self.kill(id, surviving_writes);
    }
}
