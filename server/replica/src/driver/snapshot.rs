//! Encodes and writes a snapshot in a thread of its own, which throttles itself so that calls are not delayed.
//!
//! It works for a moment, and then sleeps for longer. A low priority would be the obvious way, and is the wrong one: the kernel
//! preempts such a thread anywhere, also in the middle of a transaction of the file system, and then every sync of the log waits
//! until the thread runs again.
//!
//! Meanwhile the log grows. Once it is several times as long as its bound, the thread does not pause any more.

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

use crate::{clock, log_writer::Stored, machine::Machine, storage::snapshot_file::SnapshotFiles};

/// A pause is so many times as long as the work before it: the thread takes a tenth of a processor at most.
const PAUSE_FACTOR: u64 = 9;

/// A tenth of a millisecond. After less work there is no pause, because to fall asleep and to wake takes as long.
const WORK_MIN: Nanos = Nanos(100_000);

/// The longest pause. On a busy machine, what seems to be long work was mostly waiting for a processor.
const PAUSE_MAX: Nanos = Nanos::from_millis(5);

/// Starts the thread, which sends the result to `reports`. While the snapshot `is_late` the thread does not pause.
pub(super) fn take(
    machine: Machine,
    files: SnapshotFiles,
    reports: UnboundedSender<Stored>,
    is_late: Arc<AtomicBool>,
) -> io::Result<()> {
    let take = move || {
        let (index, mut throttle) = (machine.index(), Throttle::begin(is_late));
        let image = machine.image(|| throttle.pause());
        machine.drop_incrementally(|| throttle.pause());
        let report = match files.save_throttled(index, &image, || throttle.pause()) {
            Ok(()) => Stored::Snapshot { index },
            Err(fatal) => Stored::Failed(fatal),
        };
        // This fails only if the node has ended: the file is overwritten or deleted after the next start.
        let _ = reports.send(report);
    };
    thread::Builder::new().name("snapshot".to_owned()).spawn(take).map(drop)
}

/// Pauses in proportion to the work before.
struct Throttle {
    work_began: Nanos,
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
    fn work_is_followed_by_a_pause_unless_the_snapshot_is_late() {
        let is_late = Arc::new(AtomicBool::new(true));
        let mut throttle = Throttle::begin(is_late.clone());
        thread::sleep(Duration::from_nanos(2 * WORK_MIN.0));
        let began = throttle.work_began;
        throttle.pause();
        assert_eq!(throttle.work_began, began, "a late snapshot does not pause");
        is_late.store(false, Ordering::Relaxed);
        throttle.pause();
        let least = Nanos(2 * WORK_MIN.0 + PAUSE_MAX.0.min(2 * WORK_MIN.0 * PAUSE_FACTOR));
        assert!(throttle.work_began >= began + least);
    }
}
