//! Checks that nodes agree.
//!
//! S8: nodes that applied the same entry have the same results and the same state, even after a snapshot or a
//! restart. No term has two leaders.
//!
//! L5: nodes converge within 10 s after healing. While clients are active, every node must have applied
//! the entries that any node had applied shortly before. At the end of the run, all states must be identical.
//!
//! `docs/reference/guarantees.md` defines L5 and S8.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tollgate_limiter::Nanos;

use super::Verdict;
use crate::history::{Applied, CatchUp, History, NodePosition};

/// The time after healing within which all nodes must agree.
const CONVERGENCE: Nanos = Nanos::from_secs(10);

/// Checks the history for the properties that this module describes.
pub fn check(history: &History, verdict: &mut Verdict) {
    check_same_state_at_each_entry(history, verdict);
    check_one_leader_per_term(history, verdict);
    if let Some(catch_up) = &history.catch_up {
        check_nodes_caught_up(catch_up, verdict);
        check_digests_match(catch_up, history, verdict);
    }
    check_final_states_match(history, verdict);
}

fn check_same_state_at_each_entry(history: &History, verdict: &mut Verdict) {
    // Compare each application of an entry with its first application.
    let mut first_by_index = BTreeMap::<u64, &Applied>::new();
    for applied in &history.applied {
        let first = *first_by_index.entry(applied.entry.index).or_insert(applied);
        verdict.count("S8 applied entries", 1);
        if !Arc::ptr_eq(&first.entry, &applied.entry) && first.entry != applied.entry {
            let message = format!("nodes differ at entry {}", applied.entry.index);
            verdict.add_violation("S8", message, vec![format!("{first:?}"), format!("{applied:?}")]);
        }
    }

    // Compare the states from snapshots, from after healing and from the end of the run with the log.
    let final_state = history.final_state.iter().flat_map(|final_state| &final_state.nodes);
    let after_healing = history.catch_up.iter().flat_map(|catch_up| &catch_up.nodes);
    for position in history.restored.iter().chain(after_healing).chain(final_state) {
        let Some(first) = first_by_index.get(&position.index) else { continue };
        verdict.count("S8 states from snapshots and at the end", 1);
        if first.entry.digest != position.digest {
            let message = format!("node {} has another state at entry {}", position.node, position.index);
            verdict.add_violation("S8", message, vec![format!("{first:?}"), format!("{position:?}")]);
        }
    }
}

/// Election safety (Ongaro, Ousterhout 2014, figure 3).
fn check_one_leader_per_term(history: &History, verdict: &mut Verdict) {
    let leaders: Vec<_> = history.leaders.iter().collect();
    verdict.count("S8 leaders", leaders.len() as u64);
    // The set is sorted by term, so two leaders of one term are neighbours.
    for pair in leaders.windows(2) {
        let (term, leader) = *pair[0];
        let (next_term, next_leader) = *pair[1];
        if term == next_term {
            verdict.add_violation(
                "S8",
                format!("nodes {leader} and {next_leader} both lead in term {term}"),
                vec![],
            );
        }
    }
}

/// Checks that every node has reached `catch_up.index`, which some node had applied at the earlier time
/// `noted_at`.
fn check_nodes_caught_up(catch_up: &CatchUp, verdict: &mut Verdict) {
    let CatchUp { noted_at, index, at, nodes } = catch_up;
    verdict.count("L5 nodes 10 s after healing", nodes.len() as u64);
    let behind = nodes.iter().filter(|position| position.index < *index).count();
    if behind > 0 {
        let count = nodes.len();
        let message = format!(
            "{behind} of {count} nodes have not applied entry {index} at {at}, though one had at {noted_at}"
        );
        verdict.add_violation("L5", message, describe_nodes(nodes));
    }
}

/// Checks that nodes at the same index have the same digest, both at the noted index and at their current
/// index.
fn check_digests_match(catch_up: &CatchUp, history: &History, verdict: &mut Verdict) {
    let CatchUp { index, at, nodes, .. } = catch_up;
    let is_compared = |applied: &Applied| {
        applied.entry.index == *index
            && applied.at <= *at
            && nodes.iter().any(|position| position.node == applied.node)
    };
    let reached = history.applied.iter().filter(|applied| is_compared(applied));
    let mut states: BTreeSet<_> = reached.map(|applied| (*index, applied.entry.digest)).collect();
    states.extend(nodes.iter().map(|position| (position.index, position.digest)));
    let states: Vec<_> = states.into_iter().collect();
    // The pairs of index and digest are sorted and distinct, so neighbours with the same index differ in
    // their digests.
    for pair in states.windows(2) {
        let (index, digest) = pair[0];
        let (other_index, other) = pair[1];
        if index != other_index {
            continue;
        }
        let message =
            format!("at {at} nodes have the digests {digest:016x} and {other:016x} after entry {index}");
        verdict.add_violation("L5", message, describe_nodes(nodes));
    }
}

fn describe_nodes(nodes: &[NodePosition]) -> Vec<String> {
    nodes.iter().map(|position| format!("{position:?}")).collect()
}

fn check_final_states_match(history: &History, verdict: &mut Verdict) {
    let Some(final_state) = &history.final_state else { return };
    let Some(healed_at) = final_state.healed_at else { return };
    if final_state.at < healed_at + CONVERGENCE {
        return;
    }
    let state = |position: &NodePosition| (position.index, position.digest);
    verdict.count("L5 nodes after healing", final_state.nodes.len() as u64);
    if final_state.nodes.windows(2).any(|pair| state(&pair[0]) != state(&pair[1])) {
        let message = format!("nodes differ at the end, more than {CONVERGENCE} after healing");
        verdict.add_violation("L5", message, describe_nodes(&final_state.nodes));
    }
}

#[cfg(test)]
mod tests {
    use super::{super::history_builder::*, *};
    use crate::history::Entry;

    #[test]
    fn two_leaders_in_one_term_are_a_violation() {
        for (term, is_valid) in [(8, true), (7, false)] {
            let mut run = HistoryBuilder::new(resource_with_slots(2));
            assert!(run.history.record_leader(1, 7), "node 1 is new as the leader of term 7");
            assert!(!run.history.record_leader(1, 7), "the same leader is recorded only once");
            run.history.record_leader(2, term);
            if is_valid { run.passes(check) } else { run.violates("S8", check) }
        }
    }

    /// The digest that node 1 has after entry 2, the first entry of every run.
    const SAME_DIGEST: u64 = 2;
    const OTHER_DIGEST: u64 = 3;

    /// A run in which node 2 also applies entry 2, and arrives at this digest.
    fn applied_by_node_2(digest: u64) -> HistoryBuilder {
        let mut run = HistoryBuilder::new(resource_with_slots(2));
        let entry = Entry { digest, ..run.history.log().next().unwrap().clone() };
        run.history.apply(Nanos(9), 2, entry);
        run
    }

    #[test]
    fn different_digests_after_the_same_entry_are_a_violation() {
        applied_by_node_2(SAME_DIGEST).passes(check);
        applied_by_node_2(OTHER_DIGEST).violates("S8", check);
    }

    #[test]
    fn a_restored_snapshot_must_have_the_digest_of_its_log_entry() {
        for (digest, is_valid) in [(SAME_DIGEST, true), (OTHER_DIGEST, false)] {
            let mut run = applied_by_node_2(SAME_DIGEST);
            run.history.restore(NodePosition { at: Nanos(9), node: 3, index: 2, digest });
            if is_valid { run.passes(check) } else { run.violates("S8", check) }
        }
    }

    /// Adds a comparison at 10 s, by which all nodes must have reached entry 2. Node 1 is at entry 9 with the
    /// digest 90, and node 2 at `index` with `digest`.
    fn with_comparison(mut run: HistoryBuilder, index: u64, digest: u64) -> HistoryBuilder {
        let at = Nanos::from_secs(10);
        let position = |node, index, digest| NodePosition { at, node, index, digest };
        let nodes = vec![position(1, 9, 90), position(2, index, digest)];
        run.history.catch_up = Some(CatchUp { noted_at: Nanos::from_secs(6), index: 2, at, nodes });
        run
    }

    #[test]
    fn all_nodes_must_catch_up_within_ten_seconds_of_healing() {
        for (index, is_valid) in [(1, false), (2, true), (8, true)] {
            let run = with_comparison(applied_by_node_2(SAME_DIGEST), index, SAME_DIGEST);
            if is_valid { run.passes(check) } else { run.violates("L5", check) }
        }
    }

    #[test]
    fn a_violation_names_the_lagging_node_and_its_index() {
        let verdict = with_comparison(applied_by_node_2(SAME_DIGEST), 1, SAME_DIGEST).run_checker(check);
        let [violation] = &verdict.violations[..] else { panic!("expected one violation: {verdict}") };
        let message = "1 of 2 nodes have not applied entry 2 at 10 s, though one had at 6 s";
        assert_eq!(violation.message, message);
        assert!(violation.evidence.iter().any(|line| line.contains("node: 2, index: 1,")), "{verdict}");
    }

    #[test]
    fn nodes_at_the_same_index_must_have_the_same_digest_after_healing() {
        for (digest, is_valid) in [(90, true), (91, false)] {
            let run = with_comparison(applied_by_node_2(SAME_DIGEST), 9, digest);
            if is_valid { run.passes(check) } else { run.violates("L5", check) }
        }
    }

    #[test]
    fn a_digest_mismatch_is_a_violation_even_after_nodes_apply_later_entries() {
        for (digest, is_valid) in [(SAME_DIGEST, true), (OTHER_DIGEST, false)] {
            let later_index = 8;
            let later_digest = 80;
            let verdict =
                with_comparison(applied_by_node_2(digest), later_index, later_digest).run_checker(check);
            let violates_l5 = verdict.violations.iter().any(|violation| violation.property == "L5");
            assert_eq!(violates_l5, !is_valid);
        }
    }

    #[test]
    fn all_nodes_must_end_in_the_same_state_after_healing() {
        // Node 1 ends with digest 70. A run that ends less than 10 s after healing is not checked.
        for (second_digest, ended_ms, is_valid) in
            [(70, 20_000, true), (71, 20_000, false), (71, 10_099, true)]
        {
            let mut run = applied_by_node_2(SAME_DIGEST);
            run.finish(RunEnd { at_ms: ended_ms, healed_ms: 100, held_permits: &[] });
            let position = |node, digest| NodePosition { at: Nanos(9), node, index: 99, digest };
            let nodes = vec![position(1, 70), position(2, second_digest)];
            run.history.final_state.as_mut().unwrap().nodes = nodes;
            if is_valid { run.passes(check) } else { run.violates("L5", check) }
        }
    }
}
