//! Calls that carry an access token.

use std::cell::Cell;

use tollgate_limiter::*;
use tollgate_replica::call::{Call, ReplicaError, Reply};

use crate::{builders::*, cluster::Cluster, for_each_seed};

/// The `share_percent` of a token that may use half of the cluster's capacity.
pub const HALF_SHARE_PERCENT: u32 = 50;

/// Creates a token that may request permits for `resources`. Its secret depends only on the length of `name`,
/// so use different lengths.
pub fn create(cluster: &mut Cluster, name: &str, resources: &str, share_percent: u32) -> TokenId {
    cluster.run_until("the latest log version", |cluster| {
        cluster
            .leader()
            .is_some_and(|leader| cluster.replica(leader).machine().log_version() == LogVersion::LATEST)
    });
    let token = Token {
        name: LimitName::new(name).unwrap(),
        proof: Credential::Secret(SecretHash([name.len() as u8; 32])),
        permissions: Permissions { permits: true, ..Permissions::default() },
        resources: vec![ResourcePattern::new(resources).unwrap()],
        consumers: vec![],
        ends_at: None,
        share_percent,
        team: None,
    };
    let Reply::Command { result: answer, .. } =
        cluster.call_leader(command(Command::CreateToken(Box::new(token))))
    else {
        panic!("no answer")
    };
    let Ok(CommandOutcome::TokenCreated(token)) = *answer else { panic!("{answer:?}") };
    token
}

pub fn with_token(token: TokenId, call: Call) -> Call {
    Call::OfToken { token, call: Box::new(call) }
}

#[test]
fn a_deposed_leader_replies_not_leader_to_calls_with_its_successors_tokens_or_permits() {
    let seeds_with_two_leaders = Cell::new(0);
    for_each_seed(|seed| {
        let mut cluster = Cluster::three_nodes(seed);
        let old_token = create(&mut cluster, "old", "salesforce/**", HALF_SHARE_PERCENT);
        cluster.call_leader(create_resource_with_slots(10));
        let deposed = cluster.wait_for_leader();
        cluster.isolate(deposed);
        cluster.run_until("another leader", |cluster| cluster.leader() != Some(deposed));
        let permit = expect_grant(&cluster.call_leader(with_token(old_token, acquire(None)))).permit;

        // The test proves something only if the deposed node still believes that it leads.
        if cluster.replica(deposed).is_serving() {
            seeds_with_two_leaders.set(seeds_with_two_leaders.get() + 1);
        }
        let release = cluster.send_call(deposed, with_token(old_token, release(permit)));
        let new_token = create(&mut cluster, "newest", "salesforce/**", HALF_SHARE_PERCENT);
        let acquire = cluster.send_call(deposed, with_token(new_token, acquire(None)));
        cluster.run_ms(3_000);
        for call in [release, acquire] {
            let reply = cluster.reply(call);
            assert!(matches!(reply, Some(Err(ReplicaError::NotLeader { .. }))), "seed {seed}: {reply:?}");
        }
    });
    assert!(seeds_with_two_leaders.get() > 0, "the deposed leader always stepped down too early");
}
