//! Handles events from the transport: Raft messages, peers' status reports (beats), and delivery results.

use raft::{SnapshotStatus, eraftpb::Message};
use tollgate_runtime::clock::ClockReading;

use super::{
    super::{fatal::Fatal, handle::PeerEvent},
    Replica,
    peer_state::{PeerReport, PeerState},
};

impl<C> Replica<C> {
    pub(super) fn handle_peer_event(&mut self, event: PeerEvent, now: ClockReading) -> Result<(), Fatal> {
        match event {
            PeerEvent::Message(message) => {
                self.peers.entry(message.from).or_default().last_contact = self.ticks;
                self.step(*message)?;
            }
            PeerEvent::Beat { from, wall, since, digest_index, digest, disk_is_low, log_version } => {
                let peer = PeerState {
                    last_contact: self.ticks,
                    last_report: Some(PeerReport { disk_is_low, log_version }),
                };
                self.peers.insert(from, peer);
                self.clock.record_peer(from, wall, since, now);
                // Compare this node's state with the leader's, unless the leader has applied nothing yet.
                if from == self.node.raft.leader_id && digest_index > 0 {
                    self.digests.expect(from, digest_index, digest)?;
                }
            }
            PeerEvent::Unreachable(id) => self.node.report_unreachable(id),
            PeerEvent::SnapshotSent { to, delivered: true } => {
                self.node.report_snapshot(to, SnapshotStatus::Finish);
            }
            PeerEvent::SnapshotSent { to, delivered: false } => {
                self.node.report_snapshot(to, SnapshotStatus::Failure);
            }
        }
        Ok(())
    }

    /// Validates a peer's message and passes it to Raft. An invalid message is logged and dropped.
    fn step(&mut self, mut message: Message) -> Result<(), Fatal> {
        if let Err(reason) = self.validate_message(&mut message) {
            tracing::warn!(from = message.from, kind = ?message.get_msg_type(), "dropped a message: {reason}");
            return Ok(());
        }
        self.check_nothing_was_lost(&message)?;
        if let Some(last) = message.get_entries().last() {
            // A new log entry reaches followers before it is committed. An entry that is already committed on arrival is
            // therefore not new, and its timestamp may be arbitrarily old.
            self.last_old_index = self.last_old_index.max(last.index.min(message.commit));
        }
        match self.node.step(message) {
            // `StepPeerNotFound` means a late response from a node that is not, or no longer, a peer.
            Ok(()) | Err(raft::Error::StepPeerNotFound) => {}
            Err(error) => return Err(error.into()),
        }
        self.forget_unused_snapshot();
        self.seed_election_timeout();
        Ok(())
    }
}
