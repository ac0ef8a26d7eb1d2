//! Tests vendor feedback in a simulated cluster. Feedback rules say how to read a vendor's responses, and the
//! controller pauses or slows calls after refusals. A node that does not know a permit or resource may be
//! lagging, so it redirects to the leader.

use tollgate_limiter::{
    CallOutcome, CallTarget, Command, CommandError, FeedbackRules, Label, Nanos, PermitId, Release,
    ResourceName, VendorAnswer,
};
use tollgate_replica::call::{Call, Query, ReplicaError, Reply, WorkReport};

use crate::{builders::*, cluster::Cluster, for_each_seed};

/// A cluster with a resource that has feedback rules.
fn cluster_with_rules(seed: u64) -> (Cluster, FeedbackRules) {
    let mut cluster = Cluster::three_nodes(seed);
    let mut resource = resource_with_slots(100);
    resource.feedback.vendor = Label::new("acme").unwrap();
    cluster.call_leader(Call::from(Command::from(resource.clone())));
    cluster.assert_converges();
    (cluster, *resource.feedback)
}

fn query_rules(permit: PermitId) -> Call {
    Call::Query(Query::FeedbackRulesHere(CallTarget::Permit(permit)))
}

fn rules_reply(rules: FeedbackRules) -> Result<Reply, ReplicaError> {
    Ok(Reply::FeedbackRules(Box::new(rules)))
}

#[test]
fn a_follower_redirects_a_query_about_an_unknown_permit_to_the_leader() {
    for_each_seed(|seed| {
        let (mut cluster, rules) = cluster_with_rules(seed);
        let leader = cluster.wait_for_leader();
        let follower = cluster.follower();
        cluster.isolate(follower);
        let permit = cluster.acquire_permit();
        let lagging_call = cluster.send_call(follower, query_rules(permit));
        assert!(
            matches!(cluster.reply(lagging_call), Some(Err(ReplicaError::NotLeader { .. }))),
            "seed {seed}"
        );
        assert_eq!(Ok(cluster.call_leader(query_rules(permit))), rules_reply(rules), "seed {seed}");

        // A permit that was never granted has the default rules.
        assert_eq!(
            Ok(cluster.call_leader(query_rules(PermitId(1_000)))),
            rules_reply(FeedbackRules::default()),
            "seed {seed}"
        );
        assert_eq!(cluster.wait_for_leader(), leader);
    });
}

#[test]
fn a_partitioned_leader_returns_not_leader_when_queried_about_an_unknown_permit() {
    for_each_seed(|seed| {
        let (mut cluster, rules) = cluster_with_rules(seed);
        let old_leader = cluster.wait_for_leader();
        cluster.isolate(old_leader);
        let lagging_call = cluster.send_call(old_leader, query_rules(PermitId(1)));
        cluster.run_ms(2_000);
        assert!(
            matches!(cluster.reply(lagging_call), Some(Err(ReplicaError::NotLeader { .. }))),
            "seed {seed}"
        );
        let permit = cluster.acquire_permit();
        assert_eq!(permit, PermitId(1), "seed {seed}: the old leader was asked about this permit");
        assert_eq!(Ok(cluster.call_leader(query_rules(permit))), rules_reply(rules), "seed {seed}");
    });
}

#[test]
fn every_node_returns_the_feedback_rules_for_a_recently_released_permit() {
    for_each_seed(|seed| {
        let (mut cluster, rules) = cluster_with_rules(seed);
        let permit = cluster.acquire_permit();
        cluster.call_leader(release(permit));
        cluster.assert_converges();
        for id in 1..=3 {
            let call = cluster.send_call(id, query_rules(permit));
            assert_eq!(cluster.reply(call), Some(&rules_reply(rules.clone())), "seed {seed}, node {id}");
        }
    });
}

#[test]
fn a_follower_redirects_a_work_report_for_an_unknown_resource_to_the_leader() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let report = |resource| {
            let work =
                WorkReport { resource, dead_letters: 1, batch_records_done: 0, batch_records_failed: 0 };
            Call::CountWork(work)
        };
        let follower = cluster.follower();
        cluster.isolate(follower);
        cluster.call_leader(create_resource_with_slots(1));
        let lagging_call = cluster.send_call(follower, report(resource_name()));
        assert!(
            matches!(cluster.reply(lagging_call), Some(Err(ReplicaError::NotLeader { .. }))),
            "seed {seed}"
        );
        assert_eq!(cluster.call_leader(report(resource_name())), Reply::WorkCounted, "seed {seed}");
        let unknown_resource = ResourceName::new("nowhere").unwrap();
        assert_eq!(
            cluster.call_leader(report(unknown_resource)),
            Err(CommandError::ResourceNotFound).into(),
            "seed {seed}"
        );
    });
}

#[test]
fn a_pause_caused_by_vendor_throttling_survives_a_change_of_leader() {
    for_each_seed(|seed| {
        let (mut cluster, _) = cluster_with_rules(seed);

        // Report a 429 with a wait of 20 s for three endpoints. Each pauses only its endpoint, but three in a
        // row pause all calls.
        for endpoint in ["a", "b", "c"] {
            let request =
                modify_request(acquire(None), |acquire| acquire.endpoint = Label::new(endpoint).unwrap());
            let permit = expect_grant(&cluster.call_leader(request)).permit;
            let answer = VendorAnswer { wait: Some(Nanos::from_secs(20)), ..VendorAnswer::default() };
            let refused = Release {
                answer: Some(Box::new(answer)),
                ..Release::with_outcome(permit, CallOutcome::Throttled)
            };
            cluster.call_leader(command(Command::Release(refused)));
        }
        cluster.assert_converges();
        let to_other_endpoint =
            || modify_request(acquire(None), |acquire| acquire.endpoint = Label::new("d").unwrap());

        // The next leader enforces the pause, even for another endpoint.
        let leader = cluster.wait_for_leader();
        cluster.isolate(leader);
        cluster.run_ms(3_000);
        assert!(is_denied(&cluster.call_leader(to_other_endpoint())), "seed {seed}");

        // Calls resume when the pause ends.
        cluster.run_ms(20_000);
        expect_grant(&cluster.call_leader(to_other_endpoint()));
        expect_grant(&cluster.call_leader(to_other_endpoint()));
    });
}
