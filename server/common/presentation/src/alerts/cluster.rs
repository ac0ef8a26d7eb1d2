//! Alerts about the cluster itself: lost and stalled nodes, slow or full disks, and a cluster that does not
//! answer.

use tollgate_proto::v1::{Alert, GetClusterResponse};

use super::kind::{CLUSTER_DOWN, DISK_FULL, DISK_LOW, DISK_SLOW, NODE_LOST, NODE_STALLED, TEST};
use crate::health::{SLOW_DISK_ADVICE, STALL_ADVICE, STORAGE_FULL};

/// The alerts for the nodes.
pub fn cluster_alerts(view: &GetClusterResponse) -> Vec<Alert> {
    let Some(leader) = view.members.iter().find(|member| member.leader && member.reachable) else {
        return vec![cluster_down_alert(DownCause::Unavailable)];
    };

    let mut alerts = Vec::new();
    for member in view.members.iter().filter(|member| !member.reachable) {
        let subject = format!("node {}", member.id);
        let summary = format!("The cluster has lost node {}.", member.id);
        let detail = "The cluster works while a majority of its nodes does. Start the node again, or replace it; \
                      `tollgate cluster status` shows more.";
        alerts.push(NODE_LOST.alert(None, Some(&subject), summary, detail.to_owned()));
    }
    for member in view.members.iter().filter(|member| member.reachable && member.is_stalled) {
        let subject = format!("node {}", member.id);
        let summary = format!("Node {} has stalled.", member.id);
        alerts.push(NODE_STALLED.alert(None, Some(&subject), summary, STALL_ADVICE.to_owned()));
    }
    for member in view.members.iter().filter(|member| member.reachable && member.disk_is_slow) {
        let subject = format!("node {}", member.id);
        let summary = format!("The disk of node {} is very slow.", member.id);
        let detail = format!("Each fsync takes longer than the election timeout. {SLOW_DISK_ADVICE}");
        alerts.push(DISK_SLOW.alert(None, Some(&subject), summary, detail));
    }
    if leader.disk_is_low {
        let summary = "The nodes' disks are full.".to_owned();
        alerts.push(DISK_FULL.alert(None, Some("disks"), summary, STORAGE_FULL.to_owned()));
        return alerts;
    }
    for member in view.members.iter().filter(|member| member.reachable && member.disk_is_low) {
        let subject = format!("disk of node {}", member.id);
        let summary = format!("Node {} is low on disk space.", member.id);
        let detail = "It cannot lead, and exits if its disk fills completely. Free space on that disk.";
        alerts.push(DISK_LOW.alert(None, Some(&subject), summary, detail.to_owned()));
    }
    alerts
}

/// Why a cluster counts as down.
#[derive(Clone, Copy, Debug)]
pub enum DownCause {
    /// A node returns a permanent error, such as for an invalid access token.
    RequestRefused,
    /// The cluster is unreachable, or has no leader.
    Unavailable,
}

/// The alert for a cluster that is down.
pub fn cluster_down_alert(cause: DownCause) -> Alert {
    let detail = match cause {
        DownCause::RequestRefused => {
            "It refuses the request for alerts. Check the token of `tollgate alerts`, whose log has the error."
        }
        DownCause::Unavailable => {
            "It has no leader, or it is unreachable, so probably nothing is granted. `tollgate cluster status` shows the nodes that are down or have slow disks."
        }
    };
    CLUSTER_DOWN.alert(
        None,
        Some("cluster"),
        "The Tollgate cluster does not answer.".to_owned(),
        detail.to_owned(),
    )
}

/// The alert of `tollgate alerts --test`.
pub fn test_alert() -> Alert {
    let subject = "";
    let summary = "This is a test of Tollgate's alerts.".to_owned();
    TEST.alert(None, Some(subject), summary, "There is nothing to do.".to_owned())
}
