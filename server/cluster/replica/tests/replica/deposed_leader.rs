//! A leader that is cut off may have a successor already, so its state cannot justify a final error.

use tollgate_limiter::*;
use tollgate_replica::call::{Call, ReplicaError, Reply};

use crate::{
    builders::*,
    cluster::{CallNumber, Cluster, member},
    for_each_seed,
};

const MINUTE_MS: u64 = 60_000;

/// A cluster whose resource grants five permits a minute.
fn cluster_with_rate(seed: u64) -> Cluster {
    let mut cluster = Cluster::three_nodes(seed);
    cluster.wait_for_log_version(LogVersion::LATEST);
    let window = SlidingWindow::new(5, Nanos::from_millis(MINUTE_MS), 10);
    cluster.call_leader(create_resource(resource_with_limit("rate", LimitKind::SlidingWindow(window))));
    cluster
}

fn with_cost(cost: u64, call: Call) -> Call {
    modify_request(call, |acquire| acquire.cost = cost)
}

/// Calls that the state of [`cluster_with_rate`] rejects.
fn rejected_calls() -> Vec<Call> {
    let unknown = |call| modify_request(call, |acquire| acquire.resource = ResourceName::new("new").unwrap());
    vec![
        unknown(acquire(None)),
        unknown(acquire_waiting(Some("first"), MINUTE_MS)),
        with_cost(50, acquire(None)),
        Call::AddMember(member(2)),
        Call::MoveMember(member(4)),
        Call::RemoveMember(4),
        Call::TransferLeadership(4),
    ]
}

fn is_final_error(reply: &Reply) -> bool {
    matches!(reply.answer(), Some(Err(_))) || matches!(reply, Reply::Changed(Err(_)))
}

#[track_caller]
fn assert_redirected(cluster: &mut Cluster, call: CallNumber) {
    cluster.wait_for_reply(call);
    let reply = cluster.reply(call);
    assert!(matches!(reply, Some(Err(ReplicaError::NotLeader { .. }))), "call {call}: {reply:?}");
}

#[test]
fn a_leader_without_a_quorum_gives_no_final_error() {
    for_each_seed(|seed| {
        let mut cluster = cluster_with_rate(seed);
        let leader = cluster.wait_for_leader();
        cluster.isolate(leader);
        let calls = Vec::from_iter(rejected_calls().into_iter().map(|call| cluster.send_call(leader, call)));
        for call in calls {
            assert_redirected(&mut cluster, call);
        }
    });
}

#[test]
fn a_confirmed_leader_gives_a_final_error_without_a_log_entry() {
    let mut cluster = cluster_with_rate(FIXED_SEED);
    cluster.run_ms(1_000);
    let leader = cluster.wait_for_leader();
    let commit_index_before = cluster.commit_index(leader);
    for call in rejected_calls() {
        assert!(is_final_error(&cluster.call_leader(call.clone())), "{call:?}");
    }
    cluster.run_ms(100);
    assert_eq!(cluster.commit_index(leader), commit_index_before);
}

#[test]
fn a_denial_needs_no_quorum() {
    let mut cluster = cluster_with_rate(FIXED_SEED);
    expect_grant(&cluster.call_leader(with_cost(5, acquire(None))));
    let leader = cluster.wait_for_leader();
    cluster.isolate(leader);
    let call = cluster.send_call(leader, acquire(None));
    assert!(is_denied(cluster.expect_reply(call)));
}

#[test]
fn an_error_from_the_log_needs_no_further_confirmation() {
    let mut cluster = cluster_with_rate(FIXED_SEED);
    let leader = cluster.wait_for_leader();
    let commit_index_before = cluster.commit_index(leader);
    let call = cluster.send_call(leader, with_cost(50, retry_acquire(Some("retried"))));
    cluster.run_until("the commit", |cluster| cluster.commit_index(leader) > commit_index_before);
    assert!(is_final_error(cluster.expect_reply(call)));
}

#[test]
fn a_waiting_request_fails_only_at_a_confirmed_leader() {
    for is_cut_off in [false, true] {
        let mut cluster = cluster_with_rate(FIXED_SEED);
        expect_grant(&cluster.call_leader(with_cost(5, acquire(None))));
        let leader = cluster.wait_for_leader();
        let waiting = cluster.send_call(leader, acquire_waiting(Some("waiting"), 2 * MINUTE_MS));
        let delete = DeleteResource { name: resource_name(), generation: 0, force: false };
        cluster.call_leader(command(Command::DeleteResource(delete)));
        if is_cut_off {
            cluster.isolate(leader);
            assert_redirected(&mut cluster, waiting);
        } else {
            cluster.wait_for_reply(waiting);
            assert_eq!(cluster.expect_reply(waiting).answer(), Some(&Err(CommandError::ResourceNotFound)));
        }
    }
}
