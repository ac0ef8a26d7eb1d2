//! The thread that writes the log. It writes all pending batches together, with a single fsync.

use std::{sync::mpsc, thread};

use tokio::sync::mpsc::UnboundedSender;
use tollgate_limiter::Nanos;
use tollgate_runtime::clock;

use super::fatal::Fatal;
use crate::storage::{LogStore, WriteBatch};

/// A completion report from the log writer thread or the snapshot thread.
#[derive(Debug)]
pub enum Stored {
    /// All batches up to this number are durable.
    Log {
        /// The number of the last durable batch.
        number: u64,
        /// The duration of the write and its fsync.
        took: Nanos,
        /// The size of the log on the disk.
        log_bytes: u64,
    },
    /// A snapshot is on the disk.
    Snapshot {
        /// The index of the last log entry that the snapshot covers.
        index: u64,
    },
    /// A write failed. No further writes are attempted.
    Failed(Fatal),
}

/// Starts the log writer thread, which runs until the returned sender is dropped. It reports each completed
/// write, or the first failure, to `reports`. The channel is unbounded, because the replica limits the number
/// of pending batches.
pub fn start(
    mut store: impl LogStore + 'static,
    reports: UnboundedSender<Stored>,
) -> std::io::Result<(mpsc::Sender<WriteBatch>, thread::JoinHandle<()>)> {
    let (batches_in, batches) = mpsc::channel::<WriteBatch>();
    let thread = thread::Builder::new().name("log-writer".to_owned()).spawn(move || {
        while let Ok(first) = batches.recv() {
            let waiting: Vec<_> = std::iter::once(first).chain(batches.try_iter()).collect();
            let report = write_batches(&mut store, &waiting);
            let failed = matches!(report, Stored::Failed(_));
            if reports.send(report).is_err() {
                return;
            }
            if failed {
                // Discard further batches. A closed channel would stop the replica before it has read the
                // report, which has the cause.
                batches.iter().for_each(drop);
            }
        }
    })?;
    Ok((batches_in, thread))
}

/// Writes the batches with one fsync, and returns the report for the replica.
fn write_batches(store: &mut impl LogStore, batches: &[WriteBatch]) -> Stored {
    let began = clock::monotonic();
    if let Err(fatal) = store.write(batches) {
        return Stored::Failed(fatal);
    }
    // A batch that only compacts the log has the number 0, so the last batch need not have the highest
    // number.
    let number = batches.iter().map(|batch| batch.number).fold(0, u64::max);
    let took = clock::monotonic().saturating_sub(began);
    Stored::Log { number, took, log_bytes: store.bytes() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::fatal::StorageError;

    /// Writes until the disk fails, and notes every attempt.
    struct Failing {
        good_writes: usize,
        attempts: Arc<Mutex<Vec<Vec<u64>>>>,
    }

    impl LogStore for Failing {
        fn write(&mut self, batches: &[WriteBatch]) -> Result<(), Fatal> {
            let mut attempts = self.attempts.lock();
            attempts.push(batches.iter().map(|batch| batch.number).collect());
            if attempts.len() > self.good_writes {
                return Err(StorageError::sync("log".as_ref(), std::io::Error::other("EIO")).into());
            }
            Ok(())
        }

        fn bytes(&self) -> u64 {
            0
        }
    }

    fn batch(number: u64) -> WriteBatch {
        WriteBatch { number, ..WriteBatch::default() }
    }

    #[test]
    fn the_log_writer_stops_after_a_failed_write() {
        let attempts = Arc::default();
        let store = Failing { good_writes: 1, attempts: Arc::clone(&attempts) };
        let (reports, mut reported) = unbounded_channel();
        let (batches, thread) = start(store, reports).unwrap();
        batches.send(batch(1)).unwrap();
        assert!(matches!(reported.blocking_recv(), Some(Stored::Log { number: 1, .. })));
        batches.send(batch(2)).unwrap();
        assert!(matches!(reported.blocking_recv(), Some(Stored::Failed(Fatal::Storage(_)))));
        // The replica may send more batches before it reads that report.
        (3..10_000).for_each(|number| batches.send(batch(number)).unwrap());
        drop(batches);
        thread.join().unwrap();
        assert_eq!(*attempts.lock(), [[1], [2]]);
    }

    #[test]
    fn waiting_batches_are_written_together_and_in_order() {
        let attempts = Arc::default();
        let store = Failing { good_writes: usize::MAX, attempts: Arc::clone(&attempts) };
        let (reports, mut reported) = unbounded_channel();
        // The store needs this lock to write, so batches queue up while the test holds it.
        let held = attempts.lock();
        let (batches, thread) = start(store, reports).unwrap();
        (1..=5).for_each(|number| batches.send(batch(number)).unwrap());
        drop(held);
        drop(batches);
        thread.join().unwrap();
        let written: Vec<_> = attempts.lock().concat();
        assert_eq!(written, [1, 2, 3, 4, 5]);
        assert!(attempts.lock().len() <= 2, "the batches that queued behind the first write share one write");
        let last = std::iter::from_fn(|| reported.try_recv().ok()).last();
        assert!(matches!(last, Some(Stored::Log { number: 5, .. })));
    }
}
