//! Checks the free disk space, and logs when it falls below the reserve or recovers. A leader that is low on
//! space transfers leadership to a voter that has space. If there is no such voter, it rejects all writes. A
//! follower that is low on space works as usual.

use std::path::Path;

use tracing::{info, warn};

/// Monitors the free space on the disk that holds the data directory.
pub(super) struct DiskMonitor {
    reserve_bytes: u64,
    is_low: bool,
    /// Whether a failed check was logged since the last successful check.
    has_logged_failure: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum SpaceChange {
    BecameLow,
    Recovered,
}

impl DiskMonitor {
    /// Creates a monitor that reports the disk as low on space when less than `reserve_bytes` is free.
    pub fn new(reserve_bytes: u64) -> DiskMonitor {
        DiskMonitor { reserve_bytes, is_low: false, has_logged_failure: false }
    }

    /// Returns whether free space is below the reserve, or `None` if it cannot be determined.
    pub fn check(&mut self, data_dir: &Path) -> Option<bool> {
        let disk = match rustix::fs::statvfs(data_dir) {
            Ok(disk) => disk,
            Err(error) => {
                if !self.has_logged_failure {
                    warn!(dir = %data_dir.display(), %error, "cannot check the free disk space");
                    self.has_logged_failure = true;
                }
                return None;
            }
        };
        self.has_logged_failure = false;

        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        let reserve_bytes = self.reserve_bytes;
        let dir = data_dir.display();
        match self.record_free_space(free_bytes) {
            Some(SpaceChange::BecameLow) => {
                warn!(%dir, free_bytes, reserve_bytes, "the disk is low on space: if this node leads, it hands over leadership, and refuses writes until another node can lead");
            }
            Some(SpaceChange::Recovered) => {
                info!(%dir, free_bytes, reserve_bytes, "the disk has enough free space again")
            }
            None => {}
        }
        Some(self.is_low)
    }

    /// Records the free space. Returns `None` unless it has crossed the reserve since the last check.
    fn record_free_space(&mut self, free_bytes: u64) -> Option<SpaceChange> {
        let is_low = free_bytes < self.reserve_bytes;
        if is_low == self.is_low {
            return None;
        }
        self.is_low = is_low;
        Some(if is_low { SpaceChange::BecameLow } else { SpaceChange::Recovered })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_monitor_reports_a_change_only_when_free_space_crosses_the_threshold() {
        let mut disk = DiskMonitor::new(100);
        let changes = [200, 100, 99, 0, 100, 200].map(|free| disk.record_free_space(free));
        assert_eq!(
            changes,
            [None, None, Some(SpaceChange::BecameLow), None, Some(SpaceChange::Recovered), None]
        );
    }

    #[test]
    fn the_disk_monitor_reports_low_space_if_free_space_is_below_the_threshold() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(DiskMonitor::new(u64::MAX).check(dir.path()), Some(true));
        assert_eq!(DiskMonitor::new(0).check(dir.path()), Some(false));
        assert_eq!(DiskMonitor::new(0).check(&dir.path().join("gone")), None);
    }

    #[test]
    fn a_successful_disk_check_reenables_the_logging_of_failed_checks() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = DiskMonitor::new(0);
        disk.check(&dir.path().join("gone"));
        assert!(disk.has_logged_failure);
        disk.check(dir.path());
        assert!(!disk.has_logged_failure);
    }
}
