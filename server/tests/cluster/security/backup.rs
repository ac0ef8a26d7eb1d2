//! The permissions for backups and restores, and how a restore treats tokens.

use std::time::Duration;

use tollgate_client::{
    Error,
    v1::{self, ExportBackupRequest, Permission},
};
use tollgate_harness::WAIT_TIMEOUT;
use tollgate_limiter::*;
use tollgate_runtime::clock;
use tollgate_server::config::Settings;
use tonic::Code;

use crate::security::harness::{Cluster, create_token, error_code, token_definition};

/// Enough resources to split the backup into several pieces.
const RESOURCE_COUNT: u64 = 5_000;

/// Whether a restore pauses each resource until calls made after the backup can no longer count against its
/// limits.
const WITH_PAUSE: bool = true;
const WITHOUT_PAUSE: bool = false;

/// As the target of a leadership transfer, lets the cluster choose.
const ANY_NODE: u64 = 0;

/// The backup of a cluster that is a year old. Each of its resources grants one call in 100 ms.
fn backup_of_an_old_cluster() -> Vec<u8> {
    let kind = LimitKind::LeakyBucket(LeakyBucket { amount: 1, period: Nanos::from_millis(100) });
    let limit = Limit::new(LimitName::new("rate").unwrap(), kind);
    let names = (0..RESOURCE_COUNT).map(|number| ResourceName::new(&format!("acme/{number}")).unwrap());
    let commands: Vec<Command> = names.map(|name| Resource::new(name, vec![limit.clone()]).into()).collect();
    let stamp = Stamp { cluster: ClusterTime(0) + Nanos::from_secs(365 * 86_400), wall: clock::wall() };
    let mut limiter = Limiter::new(LogVersion::LATEST);
    limiter.apply(stamp, &commands);
    limiter.back_up(backup::Source { cluster: "old".into(), entry: 1, ..Default::default() })
}

async fn start_cluster(size: u64) -> Cluster {
    Cluster::start(size, |_, _| Settings { require_tokens: Some(true), ..Settings::default() })
}

#[tokio::test]
async fn only_an_administrator_of_all_resources_can_back_up_and_restore() {
    let file = backup_of_an_old_cluster();
    assert!(file.len() > RestorePiece::BYTES_MAX);
    let first_cluster = start_cluster(3).await;
    let administrator = first_cluster.administrator().await;
    let operator =
        create_token(&administrator, token_definition("operator", "**", &[Permission::Administration])).await;
    let worker = create_token(
        &administrator,
        token_definition("worker", "**", &[Permission::Permits, Permission::Reading]),
    )
    .await;
    let tenant =
        create_token(&administrator, token_definition("tenant", "acme/**", &[Permission::Administration]))
            .await;

    // Neither a worker nor the administrator of one tenant can back up or restore.
    for secret in [&worker, &tenant] {
        let client = first_cluster.client_with_token(2, secret);
        assert_eq!(
            error_code(client.cluster().restore(&file, WITH_PAUSE).await),
            Some(Code::PermissionDenied)
        );
        for no_quorum in [false, true] {
            let exported = client.cluster().back_up(ExportBackupRequest { no_quorum }).await;
            assert_eq!(error_code(exported), Some(Code::PermissionDenied));
        }
    }

    // The administrator of all resources can restore a valid backup.
    let client = first_cluster.client_with_token(2, &operator);
    let not_a_backup = client.cluster().restore(b"[[resource]]", WITH_PAUSE).await;
    assert!(matches!(not_a_backup, Err(Error::Invalid { .. })), "{not_a_backup:?}");
    assert_eq!(client.cluster().restore(&file, WITH_PAUSE).await.unwrap().resources, RESOURCE_COUNT);

    // The restore has moved the cluster's clock forward by a year. Check that permits are still granted, also
    // by a new leader.
    for _ in 0..2 {
        drop(
            first_cluster
                .client_with_token(1, &worker)
                .acquire("acme/7")
                .wait_up_to(WAIT_TIMEOUT / 2)
                .await
                .unwrap(),
        );
        administrator.cluster().transfer(ANY_NODE).await.unwrap();
    }

    // Restore into a second cluster that already has a token named `operator`. It keeps that token, and gets
    // the other two.
    let file = client.cluster().back_up(ExportBackupRequest::default()).await.unwrap();
    drop(first_cluster);
    let second_cluster = start_cluster(1).await;
    let new_operator = create_token(
        &second_cluster.administrator().await,
        token_definition("operator", "**", &[Permission::Administration]),
    )
    .await;
    let restored = second_cluster
        .client_with_token(1, &new_operator)
        .cluster()
        .restore(&file, WITHOUT_PAUSE)
        .await
        .unwrap();
    assert_eq!(restored.resources, RESOURCE_COUNT);
    assert_eq!(restored.tokens, 2);
    assert_eq!(restored.tokens_skipped, 1);
    assert_eq!(
        error_code(second_cluster.client_with_token(1, &operator).resources().get("acme/7").await),
        Some(Code::Unauthenticated)
    );
    drop(
        second_cluster
            .client_with_token(1, &worker)
            .acquire("acme/8")
            .wait_up_to(Duration::from_secs(30))
            .await
            .unwrap(),
    );

    // Check that a token with only the administration permission can read its resources' definitions, but not
    // their usage.
    let tenant = second_cluster.client_with_token(1, &tenant);
    assert_eq!(
        tenant.resources().list("acme/4999").await.unwrap(),
        [tenant.resources().get("acme/4999").await.unwrap()]
    );
    assert_eq!(error_code(tenant.resources().get("zeta/1").await), Some(Code::PermissionDenied));
    let usage = v1::GetResourceUsageRequest { name: "acme/7".to_owned(), ..Default::default() };
    assert_eq!(error_code(tenant.resources().usage(usage).await), Some(Code::PermissionDenied));
}
