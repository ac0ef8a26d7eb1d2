//! Grants, denials and batching in a healthy cluster.

use tollgate_limiter::{
    CallOutcome, CallResult, Command, CommandError, KnownOperations, Label, LimitName, LogVersion, PermitId,
    Release, ResultBytes, UnknownOperations, UpdateResource,
};
use tollgate_replica::{
    call::{Call, Query, ReplicaError, Reply},
    replica::Event,
};

use crate::{builders::*, cluster::Cluster, for_each_seed};

#[test]
fn a_new_cluster_of_three_nodes_grants_a_permit() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(1));
        let permit = cluster.acquire_permit();
        assert_eq!(cluster.held_permits(), [permit]);
        cluster.assert_converges();
    });
}

#[test]
fn operation_names_are_matched_to_limits_case_insensitively() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let mut resource = resource_with_slots(1);
    resource.limits[0].operations = vec![Label::new("search/*").unwrap()];
    cluster.call_leader(create_resource(resource));
    let search = |operation| {
        modify_request(acquire(None), |acquire| acquire.operation = Label::new(operation).unwrap())
    };
    expect_grant(&cluster.call_leader(search("Search/contacts")));
    assert!(is_denied(&cluster.call_leader(search("search/contacts"))));
    assert!(is_denied(&cluster.call_leader(search("SEARCH/contacts"))));
    expect_grant(&cluster.call_leader(search("Read")));
}

fn request_for(operation: &str, request_id: Option<&str>) -> Call {
    modify_request(acquire(request_id), |acquire| acquire.operation = Label::new(operation).unwrap())
}

fn labels(names: &[&str]) -> Vec<Label> {
    names.iter().map(|name| Label::new(name).unwrap()).collect()
}

#[test]
fn only_another_letter_case_counts_as_the_operation_that_a_limit_names() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.wait_for_log_version(LogVersion::LATEST);
    let mut resource = resource_with_slots(1);
    resource.limits[0].operations = labels(&["crm/search", "contact"]);
    let mut roomy = resource_with_slots(100).limits.remove(0);
    roomy.name = LimitName::new("roomy").unwrap();
    roomy.operations = labels(&["crm/**", "contract"]);
    resource.limits.push(roomy);
    resource.known_operations.patterns = labels(&["crm/starch"]);
    cluster.call_leader(create_resource(resource));

    expect_grant(&cluster.call_leader(request_for("crm/search", None)));
    for spelling in ["crm/Search", "CRM/SEARCH", "Contact"] {
        assert!(is_denied(&cluster.call_leader(request_for(spelling, None))), "{spelling}");
    }
    for other in ["crm/serach", "contcat", "crm/starch", "crm/create", "contract", "contacts"] {
        assert!(!is_denied(&cluster.call_leader(request_for(other, None))), "{other}");
    }
}

/// A cluster with one slot, at which the second attempt of the request `job` has made its call.
fn cluster_after_a_retried_call() -> Cluster {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.wait_for_log_version(LogVersion::LATEST);
    cluster.call_leader(create_resource_with_slots(1));
    let permit = expect_grant(&cluster.call_leader(retry_acquire(Some("job")))).permit;
    cluster.call_leader(release(permit));
    cluster
}

#[test]
fn a_late_copy_of_an_earlier_attempt_leaves_no_permit_behind() {
    let mut cluster = cluster_after_a_retried_call();
    let other = cluster.acquire_permit();
    let leader = cluster.wait_for_leader();
    let copy = cluster.send_call(leader, acquire_waiting(Some("job"), 30_000));
    cluster.run_ms(500);
    cluster.call_leader(release(other));
    cluster.wait_for_reply(copy);
    assert_eq!(cluster.reply(copy), Some(&Err(ReplicaError::LateAttempt)));
    cluster.run_ms(500);
    assert_eq!(cluster.held_permits(), []);
}

#[test]
fn a_job_that_is_taken_for_a_late_copy_gets_a_new_permit_with_its_retry() {
    let mut cluster = cluster_after_a_retried_call();
    let leader = cluster.wait_for_leader();
    let first = cluster.send_call(leader, acquire(Some("job")));
    cluster.wait_for_reply(first);
    for call in [retry_acquire(Some("job")), acquire(Some("job"))] {
        let grant = expect_grant(&cluster.call_leader(call)).clone();
        assert!(!grant.replayed);
        cluster.call_leader(release(grant.permit));
    }
}

#[test]
fn an_operation_that_the_resource_does_not_know_is_reported() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let label = |text: &str| Label::new(text).unwrap();
    let call =
        |operation: &str| modify_request(acquire(None), |acquire| acquire.operation = label(operation));
    let mut resource = resource_with_slots(10);
    resource.limits[0].operations = vec![label("search")];
    cluster.call_leader(command(Command::from(resource.clone())));
    for operation in ["search", "serach", "Search", "read", ""] {
        expect_grant(&cluster.call_leader(call(operation)));
    }

    // Only an operation that resembles a known operation is reported.
    assert_eq!(cluster.unknown_operations, [(label("serach"), Some(label("search")))]);

    // Make the resource refuse every operation that it does not know.
    resource.known_operations = KnownOperations { patterns: vec![label("list")], others: Default::default() };
    resource.known_operations.others = UnknownOperations::Refuse;
    cluster.call_leader(command(Command::from(UpdateResource {
        resource,
        generation: 1,
        changes: String::new(),
    })));
    for operation in ["search", "LIST", ""] {
        expect_grant(&cluster.call_leader(call(operation)));
    }
    let refused = cluster.call_leader(call("read"));
    let Reply::Command { result: answer, .. } = &refused else { panic!("{refused:?}") };
    let Err(CommandError::Invalid(violation)) = &**answer else { panic!("{answer:?}") };
    assert_eq!(violation.field, "operation");
    assert_eq!(cluster.unknown_operations, [(label("serach"), Some(label("search"))), (label("read"), None)]);
}

#[test]
fn a_single_node_grants_permits_and_remembers_them_after_a_crash() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::single_node(seed);
        cluster.call_leader(create_resource_with_slots(1));
        cluster.acquire_permit();
        cluster.crash(1);
        cluster.restart(1);
        assert!(is_denied(&cluster.call_leader(acquire(None))));
    });
}

#[test]
fn a_follower_rejects_a_request_and_names_the_leader() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let follower = cluster.follower();
    let leader = cluster.wait_for_leader();
    cluster.run_ms(200);
    let call = cluster.send_call(follower, acquire(None));
    assert_eq!(cluster.reply(call), Some(&Err(ReplicaError::NotLeader { leader: Some(leader) })));
}

#[test]
fn requests_are_batched_while_two_entries_are_uncommitted() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(100));

        // Wait until the members' log versions are recorded, which takes log entries too.
        cluster.run_ms(1_000);
        cluster.assert_converges();
        let leader = cluster.wait_for_leader();
        for follower in (1..=3).filter(|id| *id != leader) {
            cluster.set_write_delay_ms(follower, 200);
        }
        let index_before = cluster.commit_index(leader);
        let calls: Vec<_> = (0..10)
            .map(|_| {
                cluster.run_ms(10);
                cluster.send_call(leader, acquire(None))
            })
            .collect();
        cluster.run_until("all answers", |cluster| calls.iter().all(|call| cluster.reply(*call).is_some()));
        for call in calls {
            expect_grant(cluster.expect_reply(call));
        }
        let entries = cluster.commit_index(leader) - index_before;
        assert_eq!(
            entries, 3,
            "seed {seed}: expected one entry for each of the first two requests, and one for the rest"
        );
    });
}

#[test]
fn a_large_batch_is_proposed_without_waiting_for_earlier_entries() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(10_000));
        cluster.assert_converges();
        let leader = cluster.wait_for_leader();
        for follower in (1..=3).filter(|id| *id != leader) {
            cluster.set_write_delay_ms(follower, 200);
        }

        // Propose two entries, after which the leader holds small entries back until one commits.
        for _ in 0..2 {
            cluster.send_call(leader, acquire(None));
            cluster.run_ms(10);
        }
        let batch: Vec<_> = (0..1_100).map(|_| cluster.send_call(leader, acquire(None))).collect();
        cluster.run_ms(330);
        let answered = batch.iter().filter(|call| cluster.reply(**call).is_some()).count();

        // The first 1,024 calls form an entry at once. The remaining calls wait for a commit.
        assert!(answered >= 1_024, "seed {seed}: only {answered} calls were answered");
    });
}

#[test]
fn a_denied_request_appends_no_raft_log_entry() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1));
    cluster.acquire_permit();
    let leader = cluster.wait_for_leader();
    let index_before = cluster.commit_index(leader);
    for _ in 0..100 {
        assert!(is_denied(&cluster.call_leader(acquire(None))));
    }
    assert_eq!(cluster.commit_index(leader), index_before);
}

#[test]
fn a_retried_request_is_written_to_the_log_even_if_it_is_denied() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1));
    let permit = expect_grant(&cluster.call_leader(acquire(Some("a")))).permit;
    let leader = cluster.wait_for_leader();
    let index_before = cluster.commit_index(leader);
    let replay = cluster.call_leader(retry_acquire(Some("a")));
    assert_eq!(expect_grant(&replay).permit, permit);
    assert!(expect_grant(&replay).replayed);
    assert!(is_denied(&cluster.call_leader(retry_acquire(Some("b")))));
    assert_eq!(cluster.commit_index(leader), index_before + 2);
}

#[test]
fn simultaneous_calls_share_a_log_entry() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1_000));
    let leader = cluster.wait_for_leader();
    let index_before = cluster.commit_index(leader);
    let calls: Vec<_> = (0..500).map(|_| cluster.send_call(leader, acquire(None))).collect();
    cluster.run_ms(200);
    for call in calls {
        expect_grant(cluster.expect_reply(call));
    }
    let entries = cluster.commit_index(leader) - index_before;
    assert!(entries <= 4, "{entries} entries");
}

#[test]
fn an_idle_cluster_appends_no_raft_log_entries() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1));
    cluster.run_ms(1_000);
    let leader = cluster.wait_for_leader();
    let index_before = cluster.commit_index(leader);
    cluster.run_ms(120_000);
    assert_eq!(cluster.commit_index(leader), index_before);
}

#[test]
fn an_expired_lease_frees_its_slot_without_a_release() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1));
    cluster.acquire_permit();
    cluster.run_ms(LEASE.as_nanos() / 1_000_000 - 1_000);
    assert_eq!(cluster.held_permits().len(), 1);
    cluster.run_ms(1_500);
    let leader = cluster.wait_for_leader();
    assert_eq!(cluster.replica(leader).machine().limiter().view().totals().leases_expired, 1);
    cluster.acquire_permit();
}

#[test]
fn a_grant_that_cannot_be_delivered_to_its_caller_frees_its_slot() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1));
    let leader = cluster.wait_for_leader();
    let call = cluster.send_call(leader, acquire(Some("a")));
    cluster.abandon(call);
    cluster.run_ms(500);
    assert!(cluster.held_permits().is_empty());
    assert_eq!(cluster.returned_permit_count, 1);
    expect_grant(&cluster.call_leader(acquire(Some("b"))));
}

#[test]
fn queries_see_all_acknowledged_grants() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        cluster.call_leader(create_resource_with_slots(3));
        for count in 1..=3 {
            cluster.acquire_permit();
            assert_eq!(cluster.held_permits().len(), count);
        }
        let Reply::Cluster(view) = cluster.call_leader(Call::Query(Query::Cluster)) else {
            panic!("no view")
        };
        assert_eq!(view.members.len(), 3);
        assert!(view.members.iter().all(|member| member.voter && member.reachable));
    });
}

#[test]
fn a_released_slot_is_free_at_once() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1));
    let permit = cluster.acquire_permit();
    cluster.call_leader(release(permit));
    cluster.acquire_permit();
}

#[test]
fn an_undelivered_permit_is_returned_even_if_the_leader_is_overloaded() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    cluster.call_leader(create_resource_with_slots(1));
    let permit = cluster.acquire_permit();
    let leader = cluster.wait_for_leader();
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.set_write_delay_ms(id, 200));

    // Flood the leader with large commands while its followers are slow, so that Raft drops further
    // proposals.
    let bytes = ResultBytes::new(&[0; 16_000]).unwrap();
    let result = Some(CallResult { bytes, ttl: CallResult::TTL_MIN });
    let large_release =
        command(Command::Release(Release { result, ..Release::with_outcome(PermitId(99), CallOutcome::Ok) }));
    let flood = |cluster: &mut Cluster| {
        (0..1_200).map(|_| cluster.send_call(leader, large_release.clone())).collect::<Vec<_>>()
    };
    flood(&mut cluster);
    cluster.inject(leader, Event::Undelivered(permit));
    let next = flood(&mut cluster)[0];
    cluster.wait_for_reply(next);
    assert!(
        matches!(cluster.reply(next), Some(Err(ReplicaError::Overloaded { .. }))),
        "Raft drops the entry"
    );

    // Once the followers recover, the slot must be free.
    (1..=3).for_each(|id| cluster.set_write_delay_ms(id, 0));
    cluster.run_ms(5_000);
    assert_eq!(cluster.held_permits(), []);
}

#[test]
fn a_former_leader_forwards_undelivered_permits_to_be_released() {
    let mut cluster = Cluster::three_nodes(FIXED_SEED);
    let leader = cluster.wait_for_leader();
    cluster.isolate(leader);

    // The isolated leader proposes to return the first permits, and queues the rest. It can commit nothing.
    let permits: Vec<_> = (1..=6).map(PermitId).collect();
    for permit in &permits[..5] {
        cluster.inject(leader, Event::Undelivered(*permit));
        cluster.run_ms(20);
    }
    cluster.run_ms(5_000);

    // The node has stepped down by now, and forwards the last permit directly.
    cluster.inject(leader, Event::Undelivered(permits[5]));
    cluster.run_ms(20);
    assert_eq!(cluster.forwarded_permits, permits);
}
