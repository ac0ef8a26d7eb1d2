//! Performs the replicas' effects, with the delays and faults of the scenario.
//!
//! A `NodeId` names a machine, and a `ProcessId` one of its successive processes. A `Beat` is a node's
//! periodic status report.

use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use tollgate_limiter::Nanos;
use tollgate_replica::{
    call::{Call, CallNumber},
    handle::{NodeHealth, PeerEvent},
    machine::Machine,
    members::NodeId,
    observer::Observation,
    replica::{Effect, Event},
    storage::{WriteBatch, snapshot_file},
};

use super::{
    calls::Caller,
    events::SimEvent,
    handovers::TRANSFER_CALL,
    network::{Delivery, NO_TRANSFER_TIME},
    node::ProcessId,
    peer_message::PeerMessage,
    process_lifecycle::MESSAGE_BYTES,
    simulation::Simulation,
};

/// The extra transfer time of a snapshot, in milliseconds.
const SNAPSHOT_TRANSFER_MS: u64 = 20;

/// Tags that identify peer messages in the digest of the trace.
const STATUS_REPORT_TAG: u64 = 3;
const FIRST_RAFT_MESSAGE_TAG: u64 = 10;

impl Simulation {
    /// Carries out one action that the replica of node `id` has requested, such as a send or a disk write.
    pub(super) fn perform_effect(&mut self, id: NodeId, effect: Effect<CallNumber>) {
        let Some(process) = self.process_id(id) else { return };
        match effect {
            // A node with an empty disk withholds its Raft messages while a peer claims that it was wiped.
            Effect::Send(_) if self.is_silenced(id) => {}
            Effect::Send(message) => self.send_raft_message(id, *message),
            Effect::SendSnapshot { message, index } => self.send_snapshot(process, *message, index),
            Effect::Write(batch) => self.write_batch(process, *batch),
            Effect::TakeSnapshot(machine) => self.begin_snapshot(process, &machine),
            // This answers the simulator's own request to transfer the leadership.
            Effect::Reply { caller: TRANSFER_CALL, .. } => self.on_transfer_reply(id),
            Effect::Reply { caller, result, .. } => {
                if let Err(error) = &result {
                    self.check_refusal(id, error);
                }
                self.check_exit(id, caller, true);
                self.on_node_reply(caller, result);
            }
            Effect::Discard(caller) => self.check_exit(id, caller, false),
            Effect::Beat { index, digest, health } => self.broadcast_status(id, index, digest, health),
            Effect::Observe(Observation::GaveUp { .. }) => self.coverage.hit("waiter left before its grant"),
            // The simulation does not compute work estimates or metrics.
            Effect::Observe(_) | Effect::CircuitChanged(_) | Effect::Plan { .. } | Effect::Members(_) => {}
            // A real node forwards an undelivered permit to the leader. Here it expires, which the checkers
            // must accept too.
            Effect::GiveBack(_) => {}
            Effect::Stopped => self.on_process_exit(id, Ok(())),
        }
    }

    fn send_raft_message(&mut self, id: NodeId, message: Message) {
        self.check_message_size(&message);
        // With `MsgTimeoutNow`, a leader tells its successor to start an election.
        if message.get_msg_type() == MessageType::MsgTimeoutNow
            && self.nodes.get(&id).is_some_and(|node| self.now < node.slow_disk_until)
        {
            self.coverage.hit("leader with a slow disk handed over");
        }
        self.send_to_peer(id, message.to, NO_TRANSFER_TIME, PeerMessage::Raft(Box::new(message)));
    }

    fn write_batch(&mut self, process: ProcessId, batch: WriteBatch) {
        // The leader writes an entry as soon as it proposes it, so the first write marks the proposal.
        for entry in &batch.entries {
            self.history.propose(self.now, entry.index, entry.term);
            self.trace.add_bytes_to_digest(&entry.data);
        }
        let installs_snapshot = batch.install.is_some();
        if let Some(node) = self.nodes.get_mut(&process.id) {
            node.disk.write(batch);
        }
        self.begin_sync(process);
        if installs_snapshot {
            self.maybe_crash_during_install(process);
        }
    }

    /// Starts to write a snapshot of the state machine in the background.
    fn begin_snapshot(&mut self, process: ProcessId, machine: &Machine) {
        let sealed = snapshot_file::seal(&machine.encode());
        if machine.limiter().view().has_pending_template_changes() {
            self.coverage.hit("snapshot taken during a change of a template");
        }
        if let Some(node) = self.nodes.get_mut(&process.id) {
            node.disk.begin_snapshot(machine.index(), sealed.into());
        }
        let duration = Nanos::from_millis(self.random.between(1, 60));
        self.event_queue.schedule(self.now + duration, SimEvent::SnapshotSaved(process, machine.index()));
    }

    /// Sends the node's periodic status report to all its peers.
    fn broadcast_status(&mut self, id: NodeId, index: u64, digest: u64, health: NodeHealth) {
        let Some(node) = self.nodes.get(&id) else { return };
        let Some(running) = &node.running else { return };
        if self.scenario.begins_outdated
            && running.replica.machine().log_version() > tollgate_limiter::LogVersion::OLDEST_PEER
        {
            self.coverage.hit("upgraded while it ran");
        }

        let reading = node.clock.read(self.now);
        let log_version = node.log_version;
        // Each report echoes the latest timestamp that this process has received from the recipient.
        let echoes = running.echoes.clone();
        let others: Vec<_> = self.nodes.keys().copied().filter(|other| *other != id).collect();
        for to in others {
            let beat = PeerMessage::Beat {
                from: id,
                wall: reading.wall,
                digest_index: index,
                digest,
                health,
                log_version,
                sent_at: echoes.timestamp(reading.boot),
                echo: echoes.latest_from(to),
            };
            self.send_to_peer(id, to, NO_TRANSFER_TIME, beat);
        }
    }

    /// Sends a message to a peer. Returns whether it will arrive.
    fn send_to_peer(
        &mut self,
        from: NodeId,
        to: NodeId,
        transfer_ms: u64,
        peer_message: PeerMessage,
    ) -> bool {
        let delivery = self.network.send(self.now, from, to, transfer_ms);
        match delivery {
            Delivery::Once(at) => {
                self.event_queue.schedule(at, SimEvent::PeerMessageArrived { from, to, peer_message })
            }
            Delivery::Twice(first, second) => {
                self.coverage.hit("message repeated");
                self.event_queue.schedule(
                    first,
                    SimEvent::PeerMessageArrived { from, to, peer_message: peer_message.clone() },
                );
                self.event_queue.schedule(second, SimEvent::PeerMessageArrived { from, to, peer_message });
            }
            Delivery::Lost => self.coverage.hit("message lost"),
            Delivery::Cut => {
                self.coverage.hit("message cut off");
                self.maybe_report_unreachable(from, to);
            }
        }
        matches!(delivery, Delivery::Once(_) | Delivery::Twice(..))
    }

    /// Notifies the sender that its link is cut, for 5 % of the blocked messages.
    fn maybe_report_unreachable(&mut self, from: NodeId, to: NodeId) {
        if self.random.chance_per_mille(50)
            && let Some(process) = self.process_id(from)
        {
            self.event_queue.schedule(
                self.now + Nanos(1_000),
                SimEvent::TransportEvent(process, PeerEvent::Unreachable(to)),
            );
        }
    }

    /// Fails the run if a message with several entries exceeds the size limit.
    fn check_message_size(&mut self, message: &Message) {
        let entries = message.get_entries();
        if entries.len() > 1 {
            let bytes: u64 = entries.iter().map(|entry| u64::from(entry.compute_size())).sum();
            if bytes > MESSAGE_BYTES {
                let from = message.from;
                let to = message.to;
                self.fail(
                    "messages",
                    format!("node {from} sends node {to} {bytes} bytes of entries at once"),
                );
            }
        }
    }

    fn send_snapshot(&mut self, process: ProcessId, mut message: Message, index: u64) {
        let to = message.to;
        let file = self.nodes.get(&process.id).and_then(|node| node.disk.store().snapshot(index));
        let mut delivered = false;
        if let Some(bytes) = file {
            message.mut_snapshot().data = bytes;
            delivered =
                self.send_to_peer(process.id, to, SNAPSHOT_TRANSFER_MS, PeerMessage::Raft(Box::new(message)));
        }
        let reported_at = self.now + Nanos::from_millis(2 * SNAPSHOT_TRANSFER_MS);
        self.event_queue.schedule(
            reported_at,
            SimEvent::TransportEvent(process, PeerEvent::SnapshotSent { to, delivered }),
        );
    }

    /// Delivers a peer message, unless the handshake fails.
    pub(super) fn deliver_peer_message(&mut self, from: NodeId, to: NodeId, peer_message: PeerMessage) {
        if self.process_id(to).is_none() {
            // A machine without an id may be at that member's address, and then learns of the cluster.
            self.notify_newcomer_at_address(from, to);
        }
        if !self.perform_handshake(from, to) {
            return;
        }
        let kind = match &peer_message {
            PeerMessage::Raft(message) => FIRST_RAFT_MESSAGE_TAG + message.get_msg_type() as u64,
            PeerMessage::Beat { .. } => STATUS_REPORT_TAG,
        };
        self.trace.add_to_digest(&[self.now.0, kind, from, to]);
        if matches!(peer_message, PeerMessage::Beat { .. }) {
            self.register_incarnation(to, from);
        }
        let Some(running) = self.running_mut(to) else { return };
        let event = peer_message.into_event(&mut running.echoes);
        self.deliver_to_replica(to, Event::Peer(event));
    }

    /// Registers member `id`'s incarnation, which identifies its disk, if `receiver` leads and does not know
    /// it yet.
    fn register_incarnation(&mut self, receiver: NodeId, id: NodeId) {
        let Some(running) = self.running(receiver) else { return };
        let member = running.replica.machine().members().by_id.get(&id);
        let is_new =
            running.replica.is_serving() && member.is_some_and(|member| member.incarnation.is_none());
        if is_new && let Some(node) = self.nodes.get(&id) {
            let call = Call::RegisterIncarnation { id, incarnation: node.incarnation };
            self.send_call(Caller::Transport, receiver, call, Nanos::from_secs(1));
        }
    }

    /// Makes a snapshot durable, and notifies the replica.
    pub(super) fn end_snapshot(&mut self, process: ProcessId, index: u64) {
        self.coverage.hit("snapshot taken");
        if let Some(node) = self.nodes.get_mut(&process.id) {
            node.disk.end_snapshot(index);
        }
        self.deliver_to_replica(process.id, Event::SnapshotSaved(index));
    }

    fn begin_sync(&mut self, process: ProcessId) {
        let duration = Nanos(self.random.between(30, self.scenario.sync_us_max) * 1_000);
        let Some(node) = self.nodes.get_mut(&process.id) else { return };
        let delay = if self.now < node.slow_disk_until { node.slow_disk_delay } else { Nanos::ZERO };
        if node.disk.begin_sync() {
            self.event_queue.schedule(self.now + duration + delay, SimEvent::DiskSynced(process));
        }
    }

    /// Completes a sync. A failed sync ends the process, which restarts later.
    pub(super) fn end_sync(&mut self, process: ProcessId) {
        let Some(node) = self.nodes.get_mut(&process.id) else { return };
        match node.disk.end_sync() {
            Ok(number) => {
                self.begin_sync(process);
                self.deliver_to_replica(process.id, Event::Persisted(number));
            }
            Err(fatal) => {
                self.on_process_exit(process.id, Err(fatal));
                let downtime = Nanos::from_millis(self.random.between(100, 3_000));
                self.event_queue.schedule(self.now + downtime, SimEvent::StartNode(process.id));
            }
        }
    }
}
