//! Checks that a cluster serves again after its faults have ended.

use tollgate_limiter::Nanos;
use tollgate_replica::{call::ReplicaError, members::NodeId};

use super::{client::Client, healing::RECOVERED_AFTER, simulation::Simulation};

/// How long a healthy leader may take to reply to a call that does not wait for its turn.
const REPLY_WITHIN: Nanos = Nanos::from_secs(5);

impl Simulation {
    /// Checks that a healed run ends with a serving leader, and with all members running and in the same
    /// state.
    pub(super) fn check_liveness(&mut self) {
        let Some(final_state) = self.history.final_state.clone() else { return };
        if !self.must_have_recovered() {
            return;
        }
        self.check_replies();
        let jobs_left: usize = self.clients.iter().map(Client::jobs_left).sum();
        if jobs_left > 0 {
            self.fail("service", format!("{jobs_left} jobs have obeyed their times, and never run"));
        }
        if self.has_converged() {
            self.coverage.hit("converged after healing")
        } else {
            let leader = self.leader();
            let members: Vec<_> = self.members().by_id.into_keys().collect();
            let message =
                format!("members {members:?}, leader {leader:?}, positions {:?}", final_state.nodes);
            self.fail("convergence", message);
        }
    }

    /// Whether the faults ended so long ago that the cluster must have recovered.
    fn must_have_recovered(&self) -> bool {
        let healed_at = self.scenario.healed_at_ms.map(Nanos::from_millis);
        healed_at.is_some_and(|healed_at| self.now >= healed_at + RECOVERED_AFTER)
    }

    /// Fails the run if a node still reports a full disk or overload when it must have recovered.
    pub(super) fn check_refusal(&mut self, node: NodeId, error: &ReplicaError) {
        if self.must_have_recovered()
            && matches!(error, ReplicaError::StorageFull | ReplicaError::Overloaded { .. })
        {
            self.fail("service", format!("node {node} refuses a call long after the last fault: {error:?}"));
        }
    }

    /// At the end of a run, fails it if the leader has left a call without a reply for too long.
    fn check_replies(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.check_commands_have_left(leader);
        if let Some(number) = self.calls.find_overdue(leader, self.now.saturating_sub(REPLY_WITHIN)) {
            self.fail("service", format!("node {leader} leads, and has not replied to call {number}"));
        }
    }
}
