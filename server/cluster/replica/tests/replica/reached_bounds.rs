//! The leader reports a bound on stored state once requests have failed at it for a minute.

use tollgate_limiter::*;
use tollgate_monitor::ReachedBound;
use tollgate_replica::call::{Call, Query, Reply};

use crate::{builders::*, cluster::Cluster};

fn daily_limit() -> LimitKind {
    LimitKind::TokenBucket(TokenBucket::new(100, 1, Nanos::from_secs(86_400)))
}

fn resource_with_subjects(max_scope_values: u32) -> Resource {
    let mut resource = resource_with_limit("per-user", daily_limit());
    resource.limits[0].scope = Scope::Subject;
    resource.limits[0].max_scope_values = max_scope_values;
    resource
}

fn acquire_for(subject: &str) -> Call {
    modify_request(acquire(None), |acquire| acquire.subject = Label::new(subject).unwrap())
}

/// A node whose resource has room for one subject, and counts one.
fn full_cluster() -> Cluster {
    let mut cluster = Cluster::single_node(FIXED_SEED);
    cluster.call_leader(create_resource(resource_with_subjects(1)));
    expect_grant(&cluster.call_leader(acquire_for("first")));
    cluster
}

fn reached(cluster: &mut Cluster) -> Vec<ReachedBound> {
    let Reply::Activity(activity) = cluster.call_leader(Call::Query(Query::Activity)) else {
        panic!("no activity")
    };
    activity.reached_bounds
}

#[test]
fn a_short_burst_of_refusals_is_not_reported() {
    let mut cluster = full_cluster();
    for _ in 0..5 {
        cluster.call_leader(acquire_for("new"));
        cluster.run_ms(10_000);
    }
    cluster.run_ms(60_000);
    assert_eq!(reached(&mut cluster), []);
}

#[test]
fn rare_refusals_are_reported_until_the_bound_is_raised() {
    let mut cluster = full_cluster();
    for subject in ["second", "third"] {
        cluster.call_leader(acquire_for(subject));
        cluster.run_ms(120_000);
    }
    let bound = StateBound::ScopeValues(LimitName::new("per-user").unwrap());
    assert_eq!(reached(&mut cluster), [ReachedBound { resource: resource_name(), bound, refused: 2 }]);

    let Reply::Resource(Some(stored)) = cluster.call_leader(Call::Query(Query::Resource(resource_name())))
    else {
        panic!("no resource")
    };
    let update = UpdateResource {
        resource: resource_with_subjects(10),
        generation: stored.generation,
        changes: String::new(),
    };
    cluster.call_leader(command(update.into()));
    cluster.run_ms(2_000);
    assert_eq!(reached(&mut cluster), []);
}

#[test]
fn refused_instances_are_reported_under_their_template() {
    let mut cluster = Cluster::single_node(FIXED_SEED);
    let name = ResourceName::or_template("crm/*").unwrap();
    let instances = Some(InstanceRules { max: 1, ..InstanceRules::default() });
    cluster.call_leader(create_resource(Resource {
        name: name.clone(),
        instances,
        ..resource_with_limit("daily", daily_limit())
    }));
    for tenant in 0..9 {
        let instance = ResourceName::new(&format!("crm/{tenant}")).unwrap();
        cluster.call_leader(modify_request(acquire(None), |acquire| acquire.resource = instance));
        cluster.run_ms(10_000);
    }
    assert_eq!(
        reached(&mut cluster),
        [ReachedBound { resource: name, bound: StateBound::Instances, refused: 8 }]
    );

    cluster.run_ms(60_000);
    assert_eq!(reached(&mut cluster), [], "the refusals have stopped");
}
