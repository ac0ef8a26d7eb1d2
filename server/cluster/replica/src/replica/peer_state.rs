//! The information that this node has gathered from a peer's messages.

use tollgate_limiter::LogVersion;

#[derive(Clone, Copy, Default)]
pub(super) struct PeerState {
    /// The tick at which this node last received a message from the peer.
    pub last_contact: u64,
    /// `None` until the peer's first status report arrives.
    pub last_report: Option<PeerReport>,
}

/// The part of a peer's periodic status report that is kept until its next report.
#[derive(Clone, Copy)]
pub(super) struct PeerReport {
    pub disk_is_low: bool,
    /// The highest log version that the peer supports.
    pub log_version: LogVersion,
}

impl PeerState {
    pub fn has_reported_disk_space(&self) -> bool {
        self.last_report.is_some_and(|report| !report.disk_is_low)
    }

    pub fn has_reported_low_disk(&self) -> bool {
        self.last_report.is_some_and(|report| report.disk_is_low)
    }

    pub fn announced_log_version(&self) -> Option<LogVersion> {
        self.last_report.map(|report| report.log_version)
    }
}
