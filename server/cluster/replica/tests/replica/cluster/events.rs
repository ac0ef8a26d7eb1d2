//! The simulated driver: passes events to the replicas, and performs their effects on the simulated network
//! and disks.

use protobuf::Message as _;
use tollgate_replica::handle::NodeHealth;

use super::*;

const MESSAGE_DELAY_MS: u64 = 1;
const SNAPSHOT_SAVE_MS: u64 = 20;
const SNAPSHOT_TRANSFER_MS: u64 = 20;

impl Cluster {
    pub(super) fn run_event(&mut self, scheduled: Scheduled) {
        match scheduled {
            Scheduled::Tick(process) if self.is_running(process) => {
                self.schedule(TICK_MS, Scheduled::Tick(process));
                self.handle(process.id, Event::Tick);
            }
            Scheduled::Wake(process) if self.is_running(process) => {
                self.node_mut(process.id).wakes_at_ms = None;
                self.flush(process.id);
            }
            Scheduled::Arrival { from, to, event } if !self.cut_links.contains(&(from, to)) => {
                self.handle(to, Event::Peer(*event));
            }
            Scheduled::Persisted(process, number) if self.is_running(process) => {
                self.node_mut(process.id).disk.sync();
                self.handle(process.id, Event::Persisted(number));
            }
            Scheduled::SnapshotSaved(process, index) if self.is_running(process) => {
                self.handle(process.id, Event::SnapshotSaved(index));
            }
            // The process has ended, or the link is cut.
            _ => {}
        }
    }

    pub(super) fn handle(&mut self, id: NodeId, event: Event<CallNumber>) {
        // The node is down or does not exist.
        if self.nodes.get(&id).is_none_or(|node| node.replica.is_none()) {
            return;
        }
        let now = self.read_clocks(id);
        let Some(replica) = self.node_mut(id).replica.as_mut() else { return };
        match replica.handle(event, now) {
            Ok(()) => self.flush(id),
            Err(fatal) => self.exit_process(id, Err(fatal)),
        }
    }

    /// Lets the replica propose and apply log entries, performs the resulting effects, and schedules its next
    /// wake-up.
    fn flush(&mut self, id: NodeId) {
        let now = self.read_clocks(id);
        let Some(replica) = self.node_mut(id).replica.as_mut() else { return };
        let flushed = replica.flush(now).and_then(|mut effects| {
            // Apply one entry at a time, which must give the same result as applying all at once.
            while replica.apply_part(now, 1)? {
                assert!(replica.has_committed(), "the last entry must be left for `apply_all`");
            }
            effects.append(&mut replica.apply_all(now)?);
            Ok(effects)
        });
        match flushed {
            Ok(effects) => {
                for effect in effects {
                    self.perform(id, effect);
                }
                // Like the driver, report undelivered permits only after all effects, so that new effects
                // stay in order.
                for permit in std::mem::take(&mut self.undelivered) {
                    self.handle(id, Event::Undelivered(permit));
                }
            }
            Err(fatal) => self.exit_process(id, Err(fatal)),
        }
        self.schedule_wake(id);
    }

    /// Schedules the replica's next wake-up. Like the driver's timer, it rounds up to a millisecond.
    fn schedule_wake(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        let Some(wake) = node.replica.as_ref().and_then(Replica::next_wake) else { return };
        let at_ms = (node.started_ms + wake.as_nanos().div_ceil(1_000_000)).max(self.now_ms);
        let process = Process { id, starts: node.starts };
        if node.wakes_at_ms.is_none_or(|scheduled| at_ms < scheduled) {
            self.node_mut(id).wakes_at_ms = Some(at_ms);
            self.schedule(at_ms - self.now_ms, Scheduled::Wake(process));
        }
    }

    /// Simulates one effect of node `id`. All delays are in milliseconds.
    fn perform(&mut self, id: NodeId, effect: Effect<CallNumber>) {
        let process = Process { id, starts: self.nodes[&id].starts };
        match effect {
            Effect::Send(message) => self.send_raft_message(id, *message),
            Effect::SendSnapshot { message, index } => self.send_snapshot(id, *message, index),
            Effect::Write(batch) => {
                let number = batch.number;
                self.node_mut(id).disk.write_unsynced(*batch);
                let delay = 1 + self.random_below(4) + self.nodes[&id].write_delay_ms;
                self.schedule(delay, Scheduled::Persisted(process, number));
            }
            Effect::TakeSnapshot(machine) => {
                let sealed = snapshot_file::seal(&machine.encode());
                self.node_mut(id).disk.save_snapshot(machine.index(), sealed);
                self.schedule(SNAPSHOT_SAVE_MS, Scheduled::SnapshotSaved(process, machine.index()));
            }
            Effect::Plan { planning, caller } => self.deliver_reply(caller, Ok(planning.run())),
            Effect::Reply { caller, result, .. } => self.deliver_reply(caller, result),
            Effect::Beat { .. } if !self.sends_status_reports => {}
            Effect::Beat { index, digest, health } => self.broadcast_status_report(id, index, digest, health),
            Effect::Observe(Observation::Committed { commands, .. }) => self.committed_commands += commands,
            Effect::Observe(Observation::UnknownOperation(unknown)) => {
                self.unknown_operations.push((unknown.operation, unknown.meant))
            }
            Effect::Observe(Observation::PermitsGivenBack(permits)) => self.returned_permit_count += permits,
            Effect::Discard(_) | Effect::Observe(_) | Effect::CircuitChanged(_) | Effect::Members(_) => {}
            Effect::GiveBack(permit) => self.forwarded_permits.push(permit),
            Effect::Stopped => self.exit_process(id, Ok(())),
        }
    }

    fn deliver_reply(&mut self, caller: CallNumber, result: Result<Reply, ReplicaError>) {
        if !self.abandoned.contains(&caller) {
            let earlier = self.replies.insert(caller, result);
            assert!(earlier.is_none(), "seed {}: call {caller} was answered twice", self.seed);
        } else if let Some(permit) = result.ok().and_then(|reply| reply.permit_to_give_back()) {
            self.undelivered.push(permit);
        }
    }

    fn send_raft_message(&mut self, from: NodeId, message: Message) {
        let bytes = message.get_entries().iter().map(|entry| u64::from(entry.compute_size())).sum::<u64>();
        // A single entry may exceed the size limit of a message.
        let is_bounded = message.get_entries().len() < 2 || bytes <= MESSAGE_BYTES;
        assert!(is_bounded, "seed {}: a message with {bytes} bytes of entries is too large", self.seed);
        self.send(from, message.to, MESSAGE_DELAY_MS, PeerEvent::Message(Box::new(message)));
    }

    fn broadcast_status_report(&mut self, from: NodeId, digest_index: u64, digest: u64, health: NodeHealth) {
        let wall = self.read_clocks(from).wall;
        let log_version = self.nodes[&from].max_log_version;
        let requires_tokens = self.nodes[&from].requires_tokens;
        for to in self.nodes.keys().copied().filter(|to| *to != from).collect::<Vec<_>>() {
            let since = Some(self.read_clocks(to).boot);
            let report = PeerEvent::Beat {
                from,
                wall,
                since,
                digest_index,
                digest,
                health,
                log_version,
                requires_tokens,
            };
            self.send(from, to, MESSAGE_DELAY_MS, report);
        }
    }

    fn send_snapshot(&mut self, from: NodeId, mut message: Message, index: u64) {
        let to = message.to;
        let data = self.node_mut(from).disk.snapshot(index).filter(|_| !self.cut_links.contains(&(from, to)));
        let delivered = data.is_some();
        if let Some(data) = data {
            message.mut_snapshot().data = data;
            self.send(from, to, SNAPSHOT_TRANSFER_MS, PeerEvent::Message(Box::new(message)));
        }

        // The sender's own transport reports the result after a round trip.
        self.send(from, from, 2 * SNAPSHOT_TRANSFER_MS, PeerEvent::SnapshotSent { to, delivered });
    }

    /// Schedules `event` to arrive after `at_least_ms`, plus a random delay of up to 4 ms.
    fn send(&mut self, from: NodeId, to: NodeId, at_least_ms: u64, event: PeerEvent) {
        let delay = at_least_ms + self.random_below(5);
        self.schedule(delay, Scheduled::Arrival { from, to, event: Box::new(event) });
    }

    fn exit_process(&mut self, id: NodeId, result: Result<(), Fatal>) {
        let node = self.node_mut(id);
        node.replica = None;
        node.exit_result = Some(result);
    }

    fn is_running(&self, process: Process) -> bool {
        let node = &self.nodes[&process.id];
        node.replica.is_some() && node.starts == process.starts
    }

    /// Returns what the node's clocks show. Its monotonic clock starts from zero at each restart.
    fn read_clocks(&self, id: NodeId) -> ClockReading {
        let node = &self.nodes[&id];
        let wall_ms = self.now_ms.saturating_add_signed(node.wall_clock_offset_ms);
        let monotonic = Nanos::from_millis(self.now_ms - node.started_ms);
        ClockReading {
            monotonic,
            boot: monotonic,
            wall: WallTime(i64::try_from(wall_ms * 1_000_000).unwrap()),
        }
    }
}
