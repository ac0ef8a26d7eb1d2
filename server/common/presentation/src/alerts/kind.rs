//! The kinds of alerts. Each has a name, a severity, and the number of seconds for which its condition must
//! hold before the alert is sent. `docs/operating/alerts.md` describes the conditions.

use std::time::Duration;

use tollgate_proto::v1::Alert;

/// A kind of alert.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    name: &'static str,
    severity: &'static str,
    /// How long the condition must last before it is reported.
    pub delay: Duration,
}

const fn kind(name: &'static str, severity: &'static str, delay_seconds: u64) -> Kind {
    Kind { name, severity, delay: Duration::from_secs(delay_seconds) }
}

pub const TEST: Kind = kind("test", "info", 0);
pub const RESTARTED: Kind = kind("restarted", "info", 60);
pub const IMPORT_FINISHED: Kind = kind("import_finished", "info", 15);
pub const DEAD_LETTERS: Kind = kind("dead_letters", "warning", 30);
pub const BACKLOG_PAUSED: Kind = kind("backlog_paused", "warning", 900);
pub const CALLBACKS_FAIL: Kind = kind("callbacks_fail", "warning", 30);
pub const CONFIG_REJECTED: Kind = kind("config_rejected", "warning", 20);
pub const REFRESHES_HELD: Kind = kind("refreshes_held", "warning", 60);
pub const TOKEN_EXPIRES: Kind = kind("token_expires", "warning", 20);
pub const CERTIFICATE_EXPIRES: Kind = kind("certificate_expires", "warning", 20);
pub const RENEWAL_REFUSED: Kind = kind("renewal_refused", "warning", 20);
pub const DISK_LOW: Kind = kind("disk_low", "warning", 30);
pub const REFUSALS: Kind = kind("refusals", "warning", 300);
pub const CONSUMER_FAILS: Kind = kind("consumer_fails", "warning", 20);
pub const CONSUMER_STOPPED: Kind = kind("consumer_stopped", "warning", 30);
pub const LEASES_OUTLASTED: Kind = kind("leases_outlasted", "warning", 20);
pub const QUOTA_70: Kind = kind("quota_70", "warning", 5);
pub const QUOTA_WILL_NOT_LAST: Kind = kind("quota_will_not_last", "warning", 900);
pub const MANY_DEAD_LETTERS: Kind = kind("many_dead_letters", "critical", 30);
pub const MANY_REFUSALS: Kind = kind("many_refusals", "critical", 300);
pub const QUOTA_90: Kind = kind("quota_90", "critical", 5);
pub const QUOTA_USED_UP: Kind = kind("quota_used_up", "critical", 5);
pub const TENANTS_STOPPED: Kind = kind("tenants_stopped", "critical", 60);
pub const TENANTS_FAIL: Kind = kind("tenants_fail", "critical", 20);
pub const BOUND_REACHED: Kind = kind("bound_reached", "critical", 5);
pub const STOPPED: Kind = kind("stopped", "critical", 20);
pub const CALLS_FAIL: Kind = kind("calls_fail", "critical", 20);
pub const PROXY_GONE: Kind = kind("proxy_gone", "critical", 10);
pub const STORE_FULL: Kind = kind("store_full", "critical", 20);
pub const STORE_DOWN: Kind = kind("store_down", "critical", 20);
pub const BACKLOG_STRANDED: Kind = kind("backlog_stranded", "critical", 30);
pub const DISK_SLOW: Kind = kind("disk_slow", "critical", 10);
pub const NODE_STALLED: Kind = kind("node_stalled", "critical", 5);
pub const NODE_LOST: Kind = kind("node_lost", "critical", 30);
pub const DISK_FULL: Kind = kind("disk_full", "critical", 10);
pub const CLUSTER_DOWN: Kind = kind("cluster_down", "critical", 10);

/// From the least to the most severe.
pub const ALL: [Kind; 36] = [
    TEST,
    RESTARTED,
    IMPORT_FINISHED,
    DEAD_LETTERS,
    BACKLOG_PAUSED,
    CALLBACKS_FAIL,
    CONFIG_REJECTED,
    REFRESHES_HELD,
    TOKEN_EXPIRES,
    CERTIFICATE_EXPIRES,
    RENEWAL_REFUSED,
    DISK_LOW,
    REFUSALS,
    CONSUMER_FAILS,
    CONSUMER_STOPPED,
    LEASES_OUTLASTED,
    QUOTA_70,
    QUOTA_WILL_NOT_LAST,
    MANY_DEAD_LETTERS,
    MANY_REFUSALS,
    QUOTA_90,
    QUOTA_USED_UP,
    TENANTS_STOPPED,
    TENANTS_FAIL,
    BOUND_REACHED,
    STOPPED,
    CALLS_FAIL,
    PROXY_GONE,
    STORE_FULL,
    STORE_DOWN,
    BACKLOG_STRANDED,
    DISK_SLOW,
    NODE_STALLED,
    NODE_LOST,
    DISK_FULL,
    CLUSTER_DOWN,
];

impl Kind {
    /// Looks up an alert's kind. An unknown kind, which a newer node may report, counts as a warning with a
    /// delay of 30 s.
    pub fn of(alert: &Alert) -> Kind {
        ALL.into_iter().find(|kind| kind.name == alert.kind).unwrap_or(kind("", "warning", 30))
    }

    /// A higher rank is more severe. An unknown kind has no rank.
    pub fn rank(self) -> Option<usize> {
        ALL.iter().position(|kind| *kind == self)
    }

    /// Whether alerts of this kind are notices, which are sent once, and are never resolved.
    pub fn is_notice(self) -> bool {
        self.severity == "info"
    }

    /// Whether the whole cluster grants nothing while an alert of this kind holds.
    pub fn is_cluster_outage(self) -> bool {
        self == CLUSTER_DOWN || self == DISK_FULL
    }

    /// Builds an alert of this kind. `subject` says what the alert is about, such as `node 2`, unless that is
    /// the whole resource.
    pub fn alert(
        self,
        resource: Option<&str>,
        subject: Option<&str>,
        summary: String,
        detail: String,
    ) -> Alert {
        Alert {
            kind: self.name.to_owned(),
            resource: resource.unwrap_or_default().to_owned(),
            subject: subject.unwrap_or_default().to_owned(),
            severity: self.severity.to_owned(),
            summary,
            detail,
            ..Alert::default()
        }
    }
}
