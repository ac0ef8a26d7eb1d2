//! A second record of how long the log is, to detect lost entries.
//!
//! A log that ends early looks like a log whose end was torn by a crash, and is cut there; but damage to a record in its
//! last file looks the same, and cutting there would lose acknowledged entries. So a small file beside the log periodically
//! records an entry that was committed and durable. Committed entries never disappear: a log that ends before that entry has
//! lost something, and the node must not vote with it.
//!
//! The file is a hint: it is not synced, and one that cannot be read proves nothing.

use std::{fs, io, path::PathBuf};

use tollgate_limiter::Nanos;

/// How long the file may be behind.
const INTERVAL: Nanos = Nanos::from_secs(1);

/// The file, and when it was last written.
#[derive(Debug)]
pub struct CommitMark {
    path: PathBuf,
    written: Option<(u64, Nanos)>,
}

impl CommitMark {
    /// The commit mark in the file at `path`, which need not exist.
    pub fn new(path: PathBuf) -> CommitMark {
        CommitMark { path, written: None }
    }

    /// The last entry that is recorded as committed and durable here; 0 if none is.
    pub fn read(&self) -> u64 {
        let text = fs::read_to_string(&self.path).unwrap_or_default();
        text.trim().parse().unwrap_or_default()
    }

    /// Records that entries up to `commit` are committed and durable. Writes at most once an interval.
    pub fn advance(&mut self, commit: u64, now: Nanos) -> io::Result<()> {
        let is_due = self.written.is_none_or(|(last, at)| commit > last && now.0 >= at.0 + INTERVAL.0);
        if is_due {
            let temporary = self.path.with_extension("tmp");
            fs::write(&temporary, format!("{commit}\n"))?;
            fs::rename(&temporary, &self.path)?;
            self.written = Some((commit, now));
        }
        Ok(())
    }
}
