//! Captures the final state of a run for the checkers.

use tollgate_limiter::Nanos;

use crate::history::{FinalState, HeldSlot, NodePosition};

use super::{simulation::Simulation, templates::instance_names, workload};

impl Simulation {
    /// The applied index and digest of each running member.
    pub(super) fn positions(&self) -> Vec<NodePosition> {
        let members = self.members();
        let running = self.nodes.iter().filter(|(id, _)| members.by_id.contains_key(id));
        let positions = running.filter_map(|(id, node)| {
            let machine = node.running.as_ref()?.replica.machine();
            Some(NodePosition { at: self.now, node: *id, index: machine.index(), digest: machine.digest() })
        });
        positions.collect()
    }

    /// The final state of the run.
    pub(super) fn final_state(&self) -> FinalState {
        let healed_at =
            self.is_healed.then(|| Nanos::from_millis(self.scenario.healed_at_ms.unwrap_or_default()));
        FinalState { at: self.now, healed_at, held: self.held_slots(), nodes: self.positions() }
    }

    /// Returns the slots that live permits hold according to the leader, or `None` if there is no current
    /// leader.
    fn held_slots(&self) -> Option<Vec<HeldSlot>> {
        let running = self.leader().and_then(|id| self.running(id))?;
        // A deposed leader that has not noticed yet has a stale state.
        let replicas = self.nodes.values().filter_map(|node| Some(&node.running.as_ref()?.replica));
        let term = running.replica.status().term;
        if replicas.into_iter().any(|other| other.status().term > term) {
            return None;
        }
        let limiter = running.replica.machine().limiter();
        let names =
            (0..self.scenario.definitions().len()).map(workload::resource_name).chain(instance_names());
        let max_scope_values = 0;
        let max_held = 10_000;
        let usages = names.filter_map(|name| limiter.view().usage(&name, None, max_scope_values, max_held));
        let held = usages.flat_map(|usage| {
            let resource = usage.stored.resource.name.clone();
            // An unanswered call keeps its slot although its permit was released.
            let unreleased =
                usage.held.into_iter().filter(|slot| slot.free_in.is_none() || slot.lease_expired);
            unreleased.map(move |slot| HeldSlot {
                resource: resource.clone(),
                limit: slot.limit,
                scope_value: slot.scope_value,
                index: slot.index,
                permit: slot.permit,
            })
        });
        Some(held.collect())
    }

    /// Whether the cluster has a leader, and all members have the same state.
    pub(super) fn has_converged(&self) -> bool {
        let positions = self.positions();
        let have_same_state = positions
            .windows(2)
            .all(|pair| (pair[0].index, pair[0].digest) == (pair[1].index, pair[1].digest));
        have_same_state
            && self.are_all_admitted()
            && positions.len() == self.members().by_id.len()
            && self.leader().is_some()
    }
}
