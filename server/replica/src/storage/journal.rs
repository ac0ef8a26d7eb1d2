//! A node's journal from one start to the next: what a start may believe, and what is durable before what.
//!
//! The same code runs on a real disk and on a simulated one, which fails as disks do.

use tollgate_limiter::seeded_bug;

use crate::fatal::Fatal;

use super::{LogFiles, LogStore, Recovered, WriteBatch};

/// A journal that was read, and can be written.
#[derive(Debug)]
pub struct Journal<F: LogFiles> {
    files: F,
    store: F::Store,
    has_begun: bool,
}

impl<F: LogFiles> Journal<F> {
    /// Reads what the disk has. If that is nothing, `founding` is written, which the founders of a cluster have.
    ///
    /// A journal that is empty after it has held something was lost, and a node that lost it must not vote as if it had promised
    /// nothing.
    pub fn open(files: F, founding: Option<WriteBatch>) -> Result<(Journal<F>, Recovered), Fatal> {
        if !seeded_bug!("page-cache-is-trusted") {
            files.sync_and_drop_cache()?;
        }
        let has_begun = files.has_begun();
        let (store, recovered) = files.open()?;
        let is_fresh = recovered.is_fresh();
        if is_fresh && has_begun {
            return Err(Fatal::LostLog { path: files.path() });
        }
        let mut journal = Journal { files, store, has_begun };
        match founding {
            Some(founding) if is_fresh => {
                journal.write(std::slice::from_ref(&founding))?;
                Ok((journal, Recovered::from(founding)))
            }
            _ => {
                if !is_fresh {
                    journal.begin()?;
                }
                Ok((journal, recovered))
            }
        }
    }

    /// Records that the journal holds something, before any write is acknowledged. Were this done first, a crash in between would
    /// look like a loss.
    fn begin(&mut self) -> Result<(), Fatal> {
        if !self.has_begun {
            self.files.begin()?;
            self.has_begun = true;
        }
        Ok(())
    }
}

impl<F: LogFiles> LogStore for Journal<F> {
    fn write(&mut self, batches: &[WriteBatch]) -> Result<(), Fatal> {
        self.store.write(batches)?;
        if seeded_bug!("joiner-begins-unmarked") {
            return Ok(());
        }
        self.begin()
    }

    fn bytes(&self) -> u64 {
        self.store.bytes()
    }
}
