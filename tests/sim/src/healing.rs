//! Ends all faults, and later compares the members' progress. The [`super::handovers`] follow that
//! comparison.

use tollgate_limiter::Nanos;
use tollgate_replica::replica::Event;

use crate::history::CatchUp;

use super::{events::SimEvent, node::ProcessId, simulation::Simulation};

/// The time after healing by which the cluster must have recovered.
pub(super) const RECOVERED_AFTER: Nanos = Nanos::from_secs(10);

/// The time that followers have to reach the index that `set_catch_up_target` records.
///
/// A lost message costs only a few heartbeats of 100 ms. In the worst case, a rolling restart that began
/// before healing stops the leader just then, and its transfer of leadership is lost. That costs a second,
/// and up to two election rounds of a second each.
const CATCH_UP_TIME: Nanos = Nanos::from_secs(4);

/// The highest index that any member had applied at one moment.
pub(super) struct CatchUpTarget {
    noted_at: Nanos,
    index: u64,
    // The processes of all members.
    processes: Vec<ProcessId>,
}

impl Simulation {
    /// Ends all faults, and schedules the liveness checks.
    pub(super) fn heal(&mut self) {
        self.trace.log(self.now, || "everything is mended");
        self.is_healed = true;
        self.network.heal();
        let ids = self.node_ids();
        for id in ids {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.frozen_until = self.now;
                node.slow_disk_until = self.now;
                node.slow_disk_delay = Nanos::ZERO;
                node.disk.clear_sync_failure();
            }
            self.deliver_to_replica(id, Event::DiskSpace { low: false });
            self.event_queue.schedule(self.now, SimEvent::StartNode(id));
        }
        let recovered_at = self.now + RECOVERED_AFTER;
        self.event_queue.schedule(recovered_at.saturating_sub(CATCH_UP_TIME), SimEvent::SetCatchUpTarget);
        self.event_queue.schedule(recovered_at, SimEvent::RecordCatchUp);
        self.schedule_handovers();
    }

    /// Records the highest applied index, which all members must have reached when `record_catch_up` runs.
    pub(super) fn set_catch_up_target(&mut self) {
        let positions = self.positions();
        let Some(index) = positions.iter().map(|position| position.index).max() else { return };
        self.trace.log(self.now, || format!("entry {index} is to be applied everywhere soon"));
        let processes = positions.iter().filter_map(|position| self.process_id(position.node)).collect();
        self.catch_up_target = Some(CatchUpTarget { noted_at: self.now, index, processes });
    }

    /// Records the members' positions. Skips nodes that started or joined since the index was noted.
    pub(super) fn record_catch_up(&mut self) {
        let Some(CatchUpTarget { noted_at, index, processes }) = self.catch_up_target.take() else { return };
        let mut nodes = self.positions();
        nodes.retain(|position| {
            self.process_id(position.node).is_some_and(|process| processes.contains(&process))
        });
        self.history.catch_up = Some(CatchUp { noted_at, index, at: self.now, nodes });
    }
}
