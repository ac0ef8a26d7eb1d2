//! Changes the leader of a healed cluster, by a transfer or a restart.
//!
//! Queued requests move to the new leader, and no wake-up may be lost.

use serde::{Deserialize, Serialize};
use tollgate_limiter::Nanos;
use tollgate_replica::{
    call::{Call, CallNumber, OpenCall},
    members::NodeId,
    replica::Event,
};

use crate::history::LeaderlessInterval;

use super::{events::SimEvent, random::Random, simulation::Simulation};

/// The call number of the simulator's own transfer request. Other calls are numbered from 1.
pub(super) const TRANSFER_CALL: CallNumber = 0;

/// The earliest time of each handover after healing, in milliseconds. Both come after the check that all
/// members have caught up, and before the clients stop, and they do not overlap.
const EARLIEST_AFTER_HEALING_MS: [(Handover, u64); 2] =
    [(Handover::Transfer, 11_000), (Handover::Restart, 14_500)];

/// The maximum random delay of a handover, in milliseconds.
const JITTER_MS_MAX: u64 = 1_500;

/// How long to wait for a leader that can be asked.
const RETRY_AFTER: Nanos = Nanos::from_millis(100);

/// As the target of a transfer, this id lets the leader choose its successor.
const BEST_FOLLOWER: NodeId = 0;

/// Identifies handovers in the digest of the trace.
const HANDOVER_TAG: u64 = 6;

/// How the leader gives up leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Handover {
    /// It transfers leadership to the most up-to-date follower.
    Transfer,
    /// It shuts down, and restarts soon.
    Restart,
}

/// A handover and its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedHandover {
    /// Milliseconds after the beginning.
    pub at_ms: u64,
    /// The kind of handover.
    pub handover: Handover,
}

/// Draws the handovers after healing. Uses its own random stream.
pub fn draw(seed: u64, healed_at_ms: u64) -> Vec<PlannedHandover> {
    let mut random = Random::new(seed, "handovers");
    let planned = EARLIEST_AFTER_HEALING_MS.map(|(handover, after_ms)| PlannedHandover {
        at_ms: healed_at_ms + after_ms + random.below(JITTER_MS_MAX),
        handover,
    });
    planned.to_vec()
}

/// A handover in progress.
pub(super) struct PendingHandover {
    requested_at: Nanos,
    term: u64,
}

impl Simulation {
    pub(super) fn schedule_handovers(&mut self) {
        for PlannedHandover { at_ms, handover } in &self.scenario.handovers {
            let at = Nanos::from_millis(*at_ms).max(self.now);
            self.event_queue.schedule(at, SimEvent::HandOver(*handover));
        }
    }

    /// Starts a handover, as soon as the cluster has a leader.
    pub(super) fn hand_over(&mut self, handover: Handover) {
        let Some((id, term)) = self.leader_and_term() else {
            return self.event_queue.schedule(self.now + RETRY_AFTER, SimEvent::HandOver(handover));
        };
        self.trace.add_to_digest(&[self.now.0, HANDOVER_TAG, id, term]);
        self.trace.log(self.now, || format!("node {id}, which leads, is asked for this: {handover:?}"));
        if self.pending_handover.is_none() {
            self.pending_handover = Some(PendingHandover { requested_at: self.now, term });
        }
        let event = match handover {
            Handover::Transfer => Event::Call(
                Call::TransferLeadership(BEST_FOLLOWER),
                // The number also identifies the caller that gets the reply.
                OpenCall::new(TRANSFER_CALL, TRANSFER_CALL),
            ),
            Handover::Restart => Event::ShutDown,
        };
        self.deliver_to_replica(id, event);
    }

    fn leader_and_term(&self) -> Option<(NodeId, u64)> {
        let id = self.leader()?;
        let running = self.running(id)?;
        Some((id, running.replica.status().term))
    }

    /// Handles the reply to a transfer. If the node still serves, the transfer had no target or timed out.
    pub(super) fn on_transfer_reply(&mut self, id: NodeId) {
        let running = self.running(id);
        if running.is_some_and(|running| running.replica.is_serving())
            && let Some(pending_handover) = self.pending_handover.take()
        {
            self.record_leaderless_interval(&pending_handover);
        }
    }

    /// Completes the handover when a leader of a later term begins to serve.
    pub(super) fn complete_handover(&mut self, term: u64) {
        if let Some(pending_handover) =
            self.pending_handover.take_if(|pending_handover| pending_handover.term < term)
        {
            self.coverage.hit("leader replaced after healing");
            self.record_leaderless_interval(&pending_handover);
        }
    }

    fn record_leaderless_interval(&mut self, pending_handover: &PendingHandover) {
        let interval = LeaderlessInterval { began_at: pending_handover.requested_at, ended_at: self.now };
        self.history.leaderless_intervals.push(interval);
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{healing::RECOVERED_AFTER, scenario::Scenario},
        *,
    };

    #[test]
    fn leader_handovers_are_planned_after_the_cluster_has_recovered_and_before_clients_stop() {
        for scenario in (0..60).map(Scenario::draw) {
            let Some(healed_at_ms) = scenario.healed_at_ms else {
                assert!(scenario.handovers.is_empty());
                continue;
            };
            let compared_at = Nanos::from_millis(healed_at_ms) + RECOVERED_AFTER;
            let quiet_from = Nanos::from_millis(scenario.quiet_from_ms());
            let requested_at: Vec<_> =
                scenario.handovers.iter().map(|planned| Nanos::from_millis(planned.at_ms)).collect();
            assert!(requested_at.len() == 2 && requested_at[0] + Nanos::from_secs(2) <= requested_at[1]);
            assert!(compared_at < requested_at[0] && requested_at[1] < quiet_from);
        }
    }
}
