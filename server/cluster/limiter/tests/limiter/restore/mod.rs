//! Tests of backups, and of a cluster's state after a restore.
//!
//! Most tests back up an `old` cluster at time 0, and restore the backup into a `new` cluster later. This
//! file holds the shared fixtures.

mod backup_files;
mod restored_state;
mod unknown_usage;

use tollgate_limiter::{
    backup::{Source, Unusable},
    *,
};

/// A midnight in 2027, in seconds since the Unix epoch.
const MIDNIGHT: u64 = 20_834 * DAY;
const DAY: u64 = 86_400;

/// For `Cluster::restore`: whether to pause the resources to cover their unknown usage.
const WITH_PAUSE: bool = true;
const WITHOUT_PAUSE: bool = false;

/// The number that all chunks of one restore share.
struct RestoreId(u64);

/// A denied request, with the time until it can be retried.
#[derive(Debug, PartialEq)]
enum Denied {
    ForSeconds(u64),
    Indefinitely,
}

/// A limiter that stands in for a cluster. All times are seconds after `MIDNIGHT`.
struct Cluster {
    limiter: Limiter,
    created_at: i64,
    now: i64,
    /// How far a restore has advanced the cluster's monotonic time. Later commands add this offset to their
    /// timestamps.
    clock_offset: Nanos,
}

impl Cluster {
    fn created_at_second(created_at: i64) -> Cluster {
        Cluster {
            limiter: Limiter::new(LogVersion::LATEST),
            created_at,
            now: created_at,
            clock_offset: Nanos::ZERO,
        }
    }

    /// Sets the time of the following commands.
    fn at_second(&mut self, second: i64) -> &mut Cluster {
        self.now = second;
        self
    }

    fn apply(&mut self, command: impl Into<Command>) -> CommandResult {
        self.apply_after(Nanos::ZERO, command)
    }

    fn apply_after(&mut self, after: Nanos, command: impl Into<Command>) -> CommandResult {
        let cluster = ClusterTime(0)
            + Nanos::from_secs((self.now - self.created_at).unsigned_abs())
            + after
            + self.clock_offset;
        let wall = WallTime(wall_time(self.now).0 + after.0.cast_signed());
        let mut results = self.limiter.apply(Stamp { cluster, wall }, &[command.into()]).results;
        self.clock_offset = self.clock_offset + self.limiter.now().cluster.since(cluster);
        results.remove(0)
    }

    /// Sends one chunk of a backup file, as part of the restore with this `id`.
    fn send_chunk(&mut self, id: RestoreId, offset: usize, bytes: &[u8]) -> CommandResult {
        let piece =
            RestorePiece { restore_id: id.0, offset: offset as u64, bytes: bytes.to_vec(), pause: true };
        self.apply(Command::Restore(Box::new(piece)))
    }

    /// Restores a whole backup file.
    fn restore(&mut self, file: &[u8], pause: bool) -> Restored {
        let piece = RestorePiece { restore_id: 1, offset: 0, bytes: file.to_vec(), pause };
        match self.apply(Command::Restore(Box::new(piece))) {
            Ok(CommandOutcome::Restoring(Some(restored))) => *restored,
            other => panic!("the restore did not finish: {other:?}"),
        }
    }

    fn acquire(&mut self, resource: &str) -> Result<PermitId, Denied> {
        match self.apply(Acquire::new(resource_name(resource))) {
            Ok(CommandOutcome::Granted(grant)) => Ok(grant.permit),
            Ok(CommandOutcome::Denied(denial)) => match denial.retry_after {
                Some(wait) => Err(Denied::ForSeconds(wait.0 / NANOS_PER_SECOND)),
                None => Err(Denied::Indefinitely),
            },
            other => panic!("neither granted nor denied: {other:?}"),
        }
    }

    fn define(&mut self, resource: &str, kind: LimitKind) {
        let limit = Limit::new(LimitName::new("limit").unwrap(), kind);
        self.at_second(0).apply(Resource::new(resource_name(resource), vec![limit])).unwrap();
    }

    fn pause(&mut self, resource: &str, seconds: Option<u64>) {
        let pause = Pause { left: seconds.map(Nanos::from_secs), reason: Label::default() };
        let command = PauseResource::new(resource_name(resource), Label::default(), pause);
        self.at_second(0).apply(Command::PauseResource(command)).unwrap();
    }

    fn usage(&self, resource: &str, max_counters: usize) -> ResourceUsage {
        let max_held_slots = 0;
        self.limiter
            .at(self.limiter.now())
            .usage(&resource_name(resource), None, max_counters, max_held_slots)
            .unwrap()
    }

    fn back_up(&self) -> Vec<u8> {
        self.limiter.back_up(Source { cluster: "test".into(), entry: 7, ..Source::default() })
    }
}

fn wall_time(at: i64) -> WallTime {
    WallTime((MIDNIGHT.cast_signed() + at) * NANOS_PER_SECOND.cast_signed())
}

fn resource_name(text: &str) -> ResourceName {
    ResourceName::or_template(text).unwrap()
}

fn one_call_per_1000s() -> LimitKind {
    LimitKind::TokenBucket(TokenBucket::new(1, 1, Nanos::from_secs(1_000)))
}

fn single_slot() -> LimitKind {
    LimitKind::Concurrency(Concurrency {
        lease_max: Nanos::from_secs(600),
        grace: Nanos::from_secs(5),
        quarantine: Nanos::from_secs(20),
        ..Concurrency::new(1, Nanos::from_secs(300))
    })
}

/// A month-old cluster whose resources `bucket` and `slots` are exhausted at midnight. Also returns the
/// slot's permit.
fn exhausted_cluster() -> (Cluster, PermitId) {
    let mut old = Cluster::created_at_second(-30 * DAY.cast_signed());
    old.define("bucket", one_call_per_1000s());
    old.define("slots", single_slot());
    old.at_second(0).acquire("bucket").unwrap();
    let slot_permit = old.at_second(0).acquire("slots").unwrap();
    (old, slot_permit)
}

fn backup_of_old_cluster() -> Vec<u8> {
    let (old, _) = exhausted_cluster();
    old.back_up()
}

fn restore_error(error: impl Into<RestoreError>) -> CommandResult {
    Err(CommandError::Restore(error.into()))
}

fn sliding_window(limit: &str, amount: u64, seconds: u64) -> Limit {
    let window = SlidingWindow::new(amount, Nanos::from_secs(seconds), 10);
    Limit::new(LimitName::new(limit).unwrap(), LimitKind::SlidingWindow(window))
}
