//! The events of a simulation, and the handler that each event is dispatched to.

use tollgate_limiter::Nanos;
use tollgate_replica::{
    call::{CallNumber, ReplicaError, Reply},
    handle::PeerEvent,
    members::NodeId,
    replica::{Event, TICK},
};

use super::{
    handovers::Handover, newcomers::DiscoveryEvent, node::ProcessId, operator::OperatorTask,
    peer_message::PeerMessage, simulation::Simulation, vendor_service::VendorRequest,
};

/// The maximum delay with which a node's tick timer fires.
const TICK_JITTER_MAX: Nanos = Nanos::from_millis(2);

/// A scheduled event.
#[derive(Debug)]
pub(super) enum SimEvent {
    /// The scenario's fault with this index is injected.
    Fault(usize),
    StartNode(NodeId),
    StopNode(NodeId),
    /// The process is killed, and restarts after `downtime_ms`.
    Crash {
        process: ProcessId,
        downtime_ms: u64,
    },
    Tick(ProcessId),
    /// The process flushes its pending events.
    Flush(ProcessId),
    /// The replica's timer for queued requests fires.
    WakeReplica(ProcessId),
    DiskSynced(ProcessId),
    /// The snapshot that ends at this log index becomes durable.
    SnapshotSaved(ProcessId, u64),
    PeerMessageArrived {
        from: NodeId,
        to: NodeId,
        peer_message: PeerMessage,
    },
    /// The transport reports an event to its process.
    TransportEvent(ProcessId, PeerEvent),
    DiskSpaceFreed(NodeId),
    /// A call reaches its node.
    CallArrived(CallNumber),
    /// A reply reaches the caller.
    ReplyArrived(CallNumber, Box<Result<Reply, ReplicaError>>),
    /// A call times out at its sender.
    CallTimedOut(CallNumber),
    /// A call's cancellation reaches the node.
    CancellationArrived(CallNumber),
    /// The client with this index runs its due tasks.
    WakeClient(usize),
    /// A worker's request reaches the vendor.
    VendorRequestArrived {
        client: usize,
        request: Box<VendorRequest>,
        /// Whether a latency spike has delayed the request.
        is_late: bool,
    },
    /// The simulated operator starts its next call, if it can.
    WakeOperator,
    /// A task enters the operator's queue.
    OperatorTask(Box<OperatorTask>),
    /// All faults end.
    Heal,
    /// Records the highest applied index, which all members must reach soon.
    SetCatchUpTarget,
    /// Records each member's applied index, to be compared with that target.
    RecordCatchUp,
    /// The leader gives up leadership in this way.
    HandOver(Handover),
    /// An event for a machine that has no node id yet.
    Discovery(Box<DiscoveryEvent>),
    /// The nodes exchange handshakes with the machine at this address, which has another cluster's disk.
    ContactForeignNode(String),
}

impl Simulation {
    pub(super) fn dispatch(&mut self, event: SimEvent) {
        // A frozen process gets its events when it resumes.
        if let Some(resumes_at) = self.resumes_at(&event) {
            return self.event_queue.schedule(resumes_at, event);
        }
        match event {
            SimEvent::Fault(index) => self.inject_fault(self.scenario.faults[index].fault),
            SimEvent::StartNode(id) => self.start_process(id),
            SimEvent::StopNode(id) => self.deliver_to_replica(id, Event::ShutDown),
            SimEvent::Crash { process, downtime_ms } if self.is_running(process) => {
                self.crash_node(process.id, downtime_ms)
            }
            SimEvent::Tick(process) if self.is_running(process) => {
                let jitter = Nanos(self.random.below(TICK_JITTER_MAX.0));
                self.event_queue.schedule(self.now + TICK + jitter, SimEvent::Tick(process));
                self.deliver_to_replica(process.id, Event::Tick);
            }
            SimEvent::Flush(process) if self.is_running(process) => self.flush_node(process.id),
            SimEvent::WakeReplica(process) if self.is_running(process) => self.schedule_flush(process.id),
            SimEvent::DiskSynced(process) if self.is_running(process) => self.end_sync(process),
            SimEvent::SnapshotSaved(process, index) if self.is_running(process) => {
                self.end_snapshot(process, index);
            }
            SimEvent::PeerMessageArrived { from, to, peer_message } => {
                self.deliver_peer_message(from, to, peer_message)
            }
            SimEvent::TransportEvent(process, event) if self.is_running(process) => {
                self.deliver_to_replica(process.id, Event::Peer(event));
            }
            SimEvent::DiskSpaceFreed(id) => self.deliver_to_replica(id, Event::DiskSpace { low: false }),
            SimEvent::CallArrived(number) => self.receive_call(number),
            SimEvent::ReplyArrived(number, result) => self.deliver_reply(number, &result),
            SimEvent::CallTimedOut(number) => self.time_out_call(number),
            SimEvent::CancellationArrived(number) => self.deliver_cancellation(number),
            SimEvent::WakeClient(index) => self.wake_client(index),
            SimEvent::VendorRequestArrived { client, request, is_late } => {
                self.arrive_at_vendor(client, &request, is_late)
            }
            SimEvent::WakeOperator => self.wake_operator(),
            SimEvent::OperatorTask(task) => {
                self.operator.enqueue(*task);
                self.wake_operator();
            }
            SimEvent::Heal => self.heal(),
            SimEvent::SetCatchUpTarget => self.set_catch_up_target(),
            SimEvent::RecordCatchUp => self.record_catch_up(),
            SimEvent::HandOver(handover) => self.hand_over(handover),
            SimEvent::Discovery(event) => self.handle_discovery_event(*event),
            SimEvent::ContactForeignNode(address) => self.contact_foreign_node(address),
            // The event's process has ended.
            SimEvent::Crash { .. }
            | SimEvent::Tick(_)
            | SimEvent::Flush(_)
            | SimEvent::WakeReplica(_)
            | SimEvent::DiskSynced(_)
            | SimEvent::SnapshotSaved(..)
            | SimEvent::TransportEvent(..) => {}
        }
    }

    /// If the event targets a frozen node, returns the time at which the node resumes.
    fn resumes_at(&self, event: &SimEvent) -> Option<Nanos> {
        let id = match event {
            SimEvent::Tick(process)
            | SimEvent::Flush(process)
            | SimEvent::WakeReplica(process)
            | SimEvent::DiskSynced(process)
            | SimEvent::SnapshotSaved(process, _)
            | SimEvent::TransportEvent(process, _) => process.id,
            SimEvent::PeerMessageArrived { to, .. } => *to,
            SimEvent::StopNode(id) | SimEvent::DiskSpaceFreed(id) => *id,
            SimEvent::CallArrived(number) | SimEvent::CancellationArrived(number) => {
                self.call_destination(*number)?
            }
            _ => return None,
        };
        let node = self.nodes.get(&id).filter(|node| node.running.is_some())?;
        if node.frozen_until > self.now { Some(node.frozen_until) } else { None }
    }
}
