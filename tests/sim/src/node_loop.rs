//! A node's event loop: passes events to the replica, flushes them in batches, and applies committed entries.

use tollgate_limiter::Nanos;
use tollgate_replica::{
    call::CallNumber,
    fatal::Fatal,
    members::NodeId,
    replica::{Effect, Event, Replica},
};
use tollgate_runtime::clock::ClockReading;

use super::{events::SimEvent, node::ProcessId, simulation::Simulation};

const WAKE_DELAY_NANOS_MIN: u64 = 1_000;

impl Simulation {
    /// Passes an event to a node, and schedules a flush of its pending events.
    pub(super) fn deliver_to_replica(&mut self, id: NodeId, event: Event<CallNumber>) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let now = node.clock.read(self.now);
        let Some(running) = &mut node.running else { return };
        match &event {
            Event::Call(call, open) => running.commands.receive(open.number, call, self.now),
            Event::Cancelled(number) => running.commands.cancel(*number),
            _ => {}
        }
        match running.replica.handle(event, now) {
            Ok(()) => self.schedule_flush(id),
            Err(fatal) => self.on_process_exit(id, Err(fatal)),
        }
    }

    pub(super) fn schedule_flush(&mut self, id: NodeId) {
        let delay = Nanos(self.random.between(0, self.scenario.flush_delay_us_max) * 1_000);
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let start_count = node.start_count;
        let Some(running) = &mut node.running else { return };
        if running.is_flush_scheduled {
            return;
        }
        running.is_flush_scheduled = true;
        // Never flush immediately, because the node may still be performing earlier effects.
        self.event_queue.schedule(self.now + delay, SimEvent::Flush(ProcessId { id, start_count }));
    }

    /// Runs one iteration of a node's event loop: flushes the replica, applies committed entries, and
    /// performs the effects. After flushing and after applying, `observe` records the node's new entries,
    /// membership changes, snapshots and elections.
    pub(super) fn flush_node(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let now = node.clock.read(self.now);
        let Some(running) = &mut node.running else { return };
        running.is_flush_scheduled = false;
        let flushed = running.replica.flush(now);
        self.observe(id);
        self.perform_effects(id, flushed);

        let Some(running) = self.running_mut(id) else { return };
        // Nodes with even ids apply one entry at a time, which must not change the result.
        let bytes_per_part = if id.is_multiple_of(2) { 1 } else { usize::MAX };
        let applied = apply_committed(&mut running.replica, now, bytes_per_part);
        self.observe(id);
        self.perform_effects(id, applied);
        self.check_open_commands(id);
        self.schedule_wake(id);
    }

    fn perform_effects(&mut self, id: NodeId, effects: Result<Vec<Effect<CallNumber>>, Fatal>) {
        match effects {
            Ok(effects) => effects.into_iter().for_each(|effect| self.perform_effect(id, effect)),
            Err(fatal) => self.on_process_exit(id, Err(fatal)),
        }
    }

    /// Schedules the replica's timer, if its due time has changed.
    fn schedule_wake(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let node_time = node.clock.read(self.now).monotonic;
        let start_count = node.start_count;
        let Some(running) = &mut node.running else { return };
        let Some(wakes_at) = running.replica.next_wake() else { return };
        if running.wakes_at == Some(wakes_at) {
            return;
        }
        running.wakes_at = Some(wakes_at);
        // Clock drift makes this time inexact. The replica is asked again when it wakes.
        let left = Nanos(wakes_at.0.saturating_sub(node_time.0).max(WAKE_DELAY_NANOS_MIN));
        self.event_queue.schedule(self.now + left, SimEvent::WakeReplica(ProcessId { id, start_count }));
    }
}

/// Applies the committed entries in parts of `bytes_per_part`, as the real driver does.
fn apply_committed<C>(
    replica: &mut Replica<C>,
    now: ClockReading,
    bytes_per_part: usize,
) -> Result<Vec<Effect<C>>, Fatal> {
    // `apply_part` returns whether it applied any entry. `apply_all` applies the rest, and returns the
    // effects.
    while replica.apply_part(now, bytes_per_part)? {}
    replica.apply_all(now)
}
