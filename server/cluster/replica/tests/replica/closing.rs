//! The cluster records that it requires tokens, until an administrator opens it.

use tollgate_history::audit::{Action, AuditQuery, Identity};
use tollgate_limiter::Command;
use tollgate_replica::{
    call::{Call, Query, ReplicaError, Reply},
    machine::Machine,
};

use crate::{builders::*, cluster::Cluster, for_each_seed};

/// Long enough for an election, and for every beat to arrive.
const SETTLE_MS: u64 = 3_000;

/// The nodes whose state requires tokens, once the cluster has settled.
fn closed_nodes(cluster: &mut Cluster) -> Vec<u64> {
    cluster.run_ms(SETTLE_MS);
    (1..=3).filter(|id| cluster.replica(*id).machine().limiter().view().tokens().are_required()).collect()
}

fn open(cluster: &mut Cluster) -> Result<(), ReplicaError> {
    cluster.run_ms(SETTLE_MS);
    let leader = cluster.wait_for_leader();
    let number = cluster.send_call(leader, command(Command::OpenCluster));
    cluster.wait_for_reply(number);
    cluster.reply(number).unwrap().clone().map(drop)
}

#[test]
fn a_cluster_closes_with_its_last_member_and_stays_closed_until_it_is_opened() {
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        (1..=2).for_each(|id| cluster.restart_requiring_tokens(id, true));
        assert!(closed_nodes(&mut cluster).is_empty(), "seed {seed}");
        cluster.restart_requiring_tokens(3, true);
        assert_eq!(closed_nodes(&mut cluster), [1, 2, 3], "seed {seed}");
        let restored = Machine::decode(&cluster.replica(1).machine().encode()).unwrap();
        assert!(
            restored.limiter().view().tokens().are_required(),
            "a snapshot without tokens keeps the fact"
        );

        // Neither a member that requires tokens nor a silent member lets the cluster open.
        cluster.crash(3);
        cluster.restart_requiring_tokens(1, false);
        cluster.restart_requiring_tokens(2, true);
        let refusal = ReplicaError::NodeRequiresTokens { requiring: vec![2], silent: vec![3] };
        assert_eq!(open(&mut cluster), Err(refusal), "seed {seed}");

        cluster.restart(3);
        (2..=3).for_each(|id| cluster.restart_requiring_tokens(id, false));
        assert_eq!(closed_nodes(&mut cluster), [1, 2, 3], "seed {seed}");
        assert_eq!(open(&mut cluster), Ok(()), "seed {seed}");
        assert!(closed_nodes(&mut cluster).is_empty(), "seed {seed}");

        let query = Query::Audit(AuditQuery { max: 9, ..AuditQuery::default() });
        let Reply::Audit(page) = cluster.call_leader(Call::Query(query)) else { panic!("no page") };
        let events: Vec<_> =
            page.events.into_iter().map(|event| (event.actor.identity, event.action)).collect();
        let expected =
            [(Identity::Anonymous, Action::OpenCluster), (Identity::Cluster, Action::CloseCluster)];
        assert_eq!(events, expected, "seed {seed}");
    });
}
