//! Records a node's progress in the history after each step of its event loop.
//!
//! It also checks membership changes, and triggers the events that wait for an election. `coverage` counts
//! the rare situations that a run has reached.

use std::sync::Arc;

use tollgate_limiter::CommandOutcome;
use tollgate_replica::members::{Members, NodeId};

use crate::history::{Entry, NodePosition};

use super::{node::RunningProcess, simulation::Simulation, trace_format::describe_command};

/// Identifies applied entries in the digest of the trace.
const APPLIED_TAG: u64 = 4;

/// A node's progress since its last observation.
struct Progress {
    applied: Vec<Arc<Entry>>,
    changed_members: Option<Arc<Members>>,
    /// The voters after a membership change. Empty if there was no change.
    voters: Vec<NodeId>,
    /// The snapshot's index and digest.
    installed_snapshot: Option<(u64, u64)>,
    has_begun_to_serve: bool,
    term: u64,
    term_as_leader: Option<u64>,
}

impl Simulation {
    /// Records new entries, membership changes, installed snapshots and won elections.
    pub(super) fn observe(&mut self, id: NodeId) {
        let Some(running) = self.running_mut(id) else { return };
        let progress = take_progress(running);
        let has_advanced = !progress.applied.is_empty() || progress.installed_snapshot.is_some();

        for entry in progress.applied {
            self.record_applied_entry(id, entry);
        }
        self.check_voters_have_machines(id, &progress.voters);
        if has_advanced {
            self.record_instances(id);
        }

        // Nodes that begin without ids manage the membership themselves, and may replace only nodes that lost
        // their disks.
        if self.scenario.begins_without_ids
            && let Some(members) = &progress.changed_members
        {
            self.check_replacements(members, &progress.voters);
        }
        if progress.term_as_leader.is_some()
            && let Some(members) = progress.changed_members
            && self.network.is_cut_among(self.now, |id| members.by_id.contains_key(&id))
        {
            self.coverage.hit("membership change committed while a link is cut");
        }

        if let Some((index, digest)) = progress.installed_snapshot {
            self.record_installed_snapshot(id, index, digest);
        }

        if progress.has_begun_to_serve {
            self.on_leader_serving(id, progress.term);
        }
        // A node leads as soon as it is elected, but serves only after it has applied the first entry of its
        // term.
        if let Some(term) = progress.term_as_leader {
            let is_newly_elected = self.history.record_leader(id, term);
            if is_newly_elected {
                // If a fault has isolated the former leader to force this election, it now isolates the
                // winner.
                self.interrupt_election(id);
            }
        }
    }

    fn record_applied_entry(&mut self, id: NodeId, entry: Arc<Entry>) {
        self.trace.add_to_digest(&[self.now.0, APPLIED_TAG, id, entry.index, entry.digest]);
        self.trace.log(self.now, || format!("node {id} applies {}", describe_entry(&entry)));
        // `Kept` means that a returned permit was not refunded, because a retry of its request has received
        // it.
        if entry.answers.iter().any(|answer| matches!(answer, Ok(CommandOutcome::Kept))) {
            self.coverage.hit("grant kept for its retry");
        }
        self.history.apply(self.now, id, entry);
    }

    /// Fails the run if a member without a machine is a voter. Such a member never catches up, so it must
    /// remain a learner.
    fn check_voters_have_machines(&mut self, id: NodeId, voters: &[NodeId]) {
        let last_founder_id = self.scenario.voters;
        let phantom =
            voters.iter().find(|voter| **voter > last_founder_id && !self.nodes.contains_key(voter));
        if let Some(phantom) = phantom {
            self.fail(
                "membership",
                format!("node {id} counts member {phantom} as a voter, but it never acknowledged an entry"),
            );
        }
    }

    fn record_installed_snapshot(&mut self, id: NodeId, index: u64, digest: u64) {
        self.coverage.hit("snapshot installed");
        self.hit_if_template_is_changing(id, "snapshot installed during a change of a template");
        self.trace.log(self.now, || format!("node {id} takes over a snapshot at entry {index}"));
        self.history.restore(NodePosition { at: self.now, node: id, index, digest });
    }

    fn on_leader_serving(&mut self, id: NodeId, term: u64) {
        self.coverage.hit("election won");
        self.hit_if_template_is_changing(id, "election won during a change of a template");
        self.trace.log(self.now, || format!("node {id} leads in term {term}"));
        // If a change of leader is being timed, record how long the cluster had no leader.
        self.complete_handover(term);
        let is_first_leader = !self.newcomers.is_founded;
        if is_first_leader {
            self.start_workload();
        }
    }
}

fn describe_entry(entry: &Entry) -> String {
    let at = entry.stamp.map(|stamp| stamp.cluster).unwrap_or_default();
    let results = entry.commands.iter().zip(&entry.answers).map(|(command, answer)| {
        let result = match answer {
            Ok(CommandOutcome::Granted(grant)) => format!("permit {}", grant.permit.0),
            Ok(CommandOutcome::Denied(_)) => "denied".to_owned(),
            Ok(_) => "done".to_owned(),
            Err(rejection) => format!("{rejection:?}"),
        };
        format!("; {}: {result}", describe_command(command))
    });
    let at = at.0 as f64 / 1e9;
    let results = results.collect::<String>();
    format!("entry {} of term {} at cluster time {at:.4} s{results}", entry.index, entry.term)
}

/// Returns the changes since the last observation, and marks them as observed.
fn take_progress(running: &mut RunningProcess) -> Progress {
    let applied = running.take_applied();
    if let Some(last) = applied.last() {
        running.recorded_index = last.index;
    }
    let changed_members = running.take_changed_members();
    let voters = match &changed_members {
        Some(_) => running.replica.machine().voters().to_vec(),
        None => Vec::new(),
    };
    let installed_snapshot = take_installed_snapshot(running);
    let is_serving = running.replica.is_serving();
    let has_begun_to_serve = is_serving && !running.was_serving;
    running.was_serving = is_serving;
    let term = running.replica.status().term;
    let term_as_leader = running.replica.leads_in();
    Progress {
        applied,
        changed_members,
        voters,
        installed_snapshot,
        has_begun_to_serve,
        term,
        term_as_leader,
    }
}

/// Returns the index and digest, if a snapshot has replaced the state since the last observation.
fn take_installed_snapshot(running: &mut RunningProcess) -> Option<(u64, u64)> {
    let machine = running.replica.machine();
    let index = machine.index();
    let digest = machine.digest();
    // `recorded_index` includes every entry that was applied one by one, so only a snapshot gets beyond it.
    let has_jumped = index > running.recorded_index;
    running.recorded_index = index;
    has_jumped.then_some((index, digest))
}
