//! Encodes and writes a snapshot in a thread of its own, which throttles itself so that calls are not
//! delayed.
//!
//! The thread works briefly, and then sleeps for longer. Lowering its priority instead would be harmful: the
//! kernel can preempt a low-priority thread in the middle of a file system transaction, and every fsync of
//! the log then waits until that thread runs again.
//!
//! The log keeps growing while the snapshot is written. Once the log is several times its configured size,
//! the thread stops pausing.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::sync::mpsc::UnboundedSender;
use tollgate_limiter::Nanos;
use tollgate_runtime::clock;

use crate::{log_writer::Stored, machine::Machine, storage::snapshot_file::SnapshotFiles};

/// The ratio of each pause to the work before it. The thread therefore uses at most a tenth of a core.
const PAUSE_FACTOR: u64 = 9;

/// The minimum work before a pause: 0.1 ms, which is about the cost of sleeping and waking up.
const WORK_MIN: Nanos = Nanos(100_000);

/// The maximum pause of the snapshot thread. A pause is normally proportional to the duration of the
/// preceding work. On a busy machine, waiting for a core inflates that duration, so the pause needs a cap.
const PAUSE_MAX: Nanos = Nanos::from_millis(5);

/// Starts the snapshot thread, which sends its result to `reports`. The thread does not pause while `is_late`
/// is set.
pub(super) fn take(
    machine: Machine,
    files: SnapshotFiles,
    reports: UnboundedSender<Stored>,
    is_late: Arc<AtomicBool>,
) -> io::Result<()> {
    let write_snapshot = move || {
        let index = machine.index();
        let mut throttle = Throttle::begin(is_late);
        let image = machine.image(|| throttle.pause());
        machine.drop_incrementally(|| throttle.pause());
        let report = match files.save_throttled(index, &image, || throttle.pause()) {
            Ok(()) => Stored::Snapshot { index },
            Err(fatal) => Stored::Failed(fatal),
        };
        // This fails only if the node has stopped. The snapshot file is then overwritten or deleted after the
        // next start.
        let _ = reports.send(report);
    };
    thread::Builder::new().name("snapshot".to_owned()).spawn(write_snapshot).map(drop)
}

/// Slows a thread down by sleeping in proportion to the time that it has worked.
struct Throttle {
    work_began: Nanos,
    /// Set by the driver while the log is so large that the snapshot must finish without pauses.
    is_late: Arc<AtomicBool>,
}

impl Throttle {
    fn begin(is_late: Arc<AtomicBool>) -> Throttle {
        Throttle { work_began: clock::monotonic(), is_late }
    }

    fn pause(&mut self) {
        let worked = clock::monotonic().saturating_sub(self.work_began);
        if worked < WORK_MIN || self.is_late.load(Ordering::Relaxed) {
            return;
        }
        let pause = Nanos(worked.0.saturating_mul(PAUSE_FACTOR)).min(PAUSE_MAX);
        thread::sleep(Duration::from_nanos(pause.0));
        self.work_began = clock::monotonic();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshot_thread_is_throttled_unless_the_snapshot_is_overdue() {
        let is_late = Arc::new(AtomicBool::new(true));
        let mut throttle = Throttle::begin(is_late.clone());
        let work = Nanos(2 * WORK_MIN.0);
        thread::sleep(Duration::from_nanos(work.0));
        let began = throttle.work_began;
        throttle.pause();
        assert_eq!(throttle.work_began, began, "a late snapshot does not pause");
        is_late.store(false, Ordering::Relaxed);
        throttle.pause();
        let shortest_pause = Nanos(work.0 * PAUSE_FACTOR).min(PAUSE_MAX);
        assert!(throttle.work_began >= began + work + shortest_pause);
    }
}
