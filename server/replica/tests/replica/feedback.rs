//! What a vendor answers means the same at every node, and so does what became of work.

use tollgate_limiter::{CallTarget, Command, CommandError, FeedbackRules, Label, PermitId, ResourceName};
use tollgate_replica::call::{Call, Query, ReplicaError, Reply, WorkReport};

use crate::{cluster::Cluster, with_seeds, words::*};

/// A cluster with a resource that has feedback rules.
fn found(seed: u64) -> (Cluster, FeedbackRules) {
    let mut cluster = Cluster::found(seed, 3);
    let mut resource = with_slots(100);
    resource.feedback.vendor = Label::new("acme").unwrap();
    cluster.ask(Call::from(Command::from(resource.clone())));
    cluster.converge();
    (cluster, *resource.feedback)
}

fn ask(permit: PermitId) -> Call {
    Call::Query(Query::FeedbackRulesHere(CallTarget::With(permit)))
}

fn reply(rules: FeedbackRules) -> Result<Reply, ReplicaError> {
    Ok(Reply::FeedbackRules(Box::new(rules)))
}

#[test]
fn a_node_that_does_not_know_a_permit_leaves_it_to_the_leader() {
    with_seeds(|seed| {
        let (mut cluster, rules) = found(seed);
        let (leader, follower) = (cluster.elect(), cluster.follower());
        cluster.isolate(follower);
        let permit = granted(&cluster.ask(acquire(""))).permit;
        let early = cluster.call(follower, ask(permit));
        assert!(matches!(cluster.reply(early), Some(Err(ReplicaError::NotLeader { .. }))), "seed {seed}");
        assert_eq!(Ok(cluster.ask(ask(permit))), reply(rules), "seed {seed}");
        // Nobody was granted that one.
        assert_eq!(Ok(cluster.ask(ask(PermitId(1_000)))), reply(FeedbackRules::default()), "seed {seed}");
        assert_eq!(cluster.elect(), leader);
    });
}

#[test]
fn a_leader_that_was_deposed_without_knowing_it_does_not_answer_for_its_successor() {
    with_seeds(|seed| {
        let (mut cluster, rules) = found(seed);
        let old = cluster.elect();
        cluster.isolate(old);
        let early = cluster.call(old, ask(PermitId(1)));
        cluster.run(2_000);
        assert!(matches!(cluster.reply(early), Some(Err(ReplicaError::NotLeader { .. }))), "seed {seed}");
        let permit = granted(&cluster.ask(acquire(""))).permit;
        assert_eq!((permit, Ok(cluster.ask(ask(permit)))), (PermitId(1), reply(rules)), "seed {seed}");
    });
}

#[test]
fn every_node_knows_a_permit_for_a_while_after_its_release() {
    with_seeds(|seed| {
        let (mut cluster, rules) = found(seed);
        let permit = granted(&cluster.ask(acquire(""))).permit;
        cluster.ask(release(permit));
        cluster.converge();
        for id in 1..=3 {
            let call = cluster.call(id, ask(permit));
            assert_eq!(cluster.reply(call), Some(&reply(rules.clone())), "seed {seed}, node {id}");
        }
    });
}

#[test]
fn work_for_a_resource_that_a_node_does_not_know_is_left_to_the_leader() {
    with_seeds(|seed| {
        let mut cluster = Cluster::found(seed, 3);
        let report = |resource| {
            let work =
                WorkReport { resource, dead_letters: 1, batch_records_done: 0, batch_records_failed: 0 };
            Call::CountWork(work)
        };
        let follower = cluster.follower();
        cluster.isolate(follower);
        cluster.ask(create(1));
        let early = cluster.call(follower, report(resource()));
        assert!(matches!(cluster.reply(early), Some(Err(ReplicaError::NotLeader { .. }))), "seed {seed}");
        assert_eq!(cluster.ask(report(resource())), Reply::WorkCounted, "seed {seed}");
        let nowhere = ResourceName::new("nowhere").unwrap();
        assert_eq!(cluster.ask(report(nowhere)), Err(CommandError::ResourceNotFound).into(), "seed {seed}");
    });
}
