//! Exports a node's state as a [backup](tollgate_limiter::backup), while the node runs or from its data
//! directory.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use raft::eraftpb::{Entry as RaftEntry, EntryType};
use tollgate_limiter::{LogVersion, Nanos, Stamp, Tokens, WallTime, backup::Source};

use crate::{
    entry::Entry,
    fatal::{DataDirError, Fatal},
    machine::Machine,
    storage::{
        LogFiles,
        data_dir::{self, DataDir},
        engine::EngineFiles,
        snapshot_file::{self, SnapshotFiles},
    },
};

/// The reason why a backup could not be made.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The node was never part of a running cluster.
    #[error("this node has not received any state from a cluster")]
    NoState,
    /// The path is not a Tollgate data directory.
    #[error("{} is not a Tollgate data directory: it has no log", .0.display())]
    NoDataDir(PathBuf),
    /// A running node has locked the directory.
    #[error("a running node uses {}: stop it, or back up without --data-dir", .0.display())]
    InUse(PathBuf),
    /// The directory cannot be read, or there is no space for a temporary copy.
    #[error("cannot make a temporary copy of the data directory: {0}")]
    Copy(#[from] io::Error),
    /// The log or the snapshot is damaged, or a newer version wrote it.
    #[error("the node's state cannot be read: {0}")]
    Unreadable(String),
}

impl From<Fatal> for ExportError {
    fn from(fatal: Fatal) -> ExportError {
        ExportError::Unreadable(fatal.to_string())
    }
}

impl From<DataDirError> for ExportError {
    fn from(error: DataDirError) -> ExportError {
        ExportError::Unreadable(error.to_string())
    }
}

/// A point-in-time copy of a node's state. Taking the copy is cheap, and the caller encodes it on its own
/// thread.
#[derive(Debug)]
pub struct StateCopy {
    pub(crate) machine: Machine,
    /// The tail of the log, in order. It includes all entries that `machine` has not applied.
    pub(crate) entries: Vec<RaftEntry>,
    /// When the copy was taken, by the cluster's wall clock.
    pub(crate) taken_at: WallTime,
}

impl StateCopy {
    /// Reads the snapshot and the log from a data directory that no replica is using.
    pub(crate) fn read(data_dir: &Arc<DataDir>) -> Result<StateCopy, ExportError> {
        let snapshots = SnapshotFiles::new(data_dir.snapshots_path())?;
        let (_, recovered) = EngineFiles::new(data_dir.clone(), snapshots).open()?;
        let machine = match recovered.log_start.snapshot_index {
            // There is no snapshot yet.
            0 => Machine::default(),
            _ => snapshot_file::unseal(&recovered.snapshot)
                .and_then(Machine::decode)
                .map_err(ExportError::Unreadable)?,
        };
        Ok(StateCopy { taken_at: machine.limiter().now().wall, machine, entries: recovered.entries })
    }

    /// Returns the access tokens as of the last applied log entry.
    pub fn tokens(&self) -> &Tokens {
        self.machine.limiter().view().tokens()
    }

    /// Applies all remaining log entries, committed or not. A node without a quorum cannot know which entries
    /// were committed, and clients may already have received responses for them.
    pub fn apply_whole_log(&mut self) -> Result<(), ExportError> {
        for entry in std::mem::take(&mut self.entries) {
            let position = (entry.index, entry.term);
            // Skip the entries that the state already includes.
            if entry.index != self.machine.index() + 1 {
                continue;
            }
            // Membership changes and empty entries do not affect the limiter.
            let has_commands = entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty();
            if has_commands {
                let entry =
                    Entry::decode(&entry.data, LogVersion::LATEST).map_err(ExportError::Unreadable)?;
                // Only the resulting state matters, so discard the outputs.
                self.machine.apply(position, &entry, &mut Vec::new());
            } else {
                self.machine.skip(position);
            }
        }
        Ok(())
    }

    /// Encodes the applied state as a backup file. `cluster` is the cluster's name.
    ///
    /// If `confirmed_ago` is set, a quorum confirmed that the state was up to date at most that long before
    /// this copy was taken.
    pub fn back_up(&self, cluster: &str, confirmed_ago: Option<Nanos>) -> Result<Vec<u8>, ExportError> {
        let limiter = self.machine.limiter();
        let has_never_run = limiter.now() == Stamp::default();
        if has_never_run {
            return Err(ExportError::NoState);
        }
        Ok(limiter.back_up(Source {
            cluster: cluster.to_owned(),
            founding: self.machine.members().founding,
            entry: self.machine.index(),
            complete_until: confirmed_ago.map(|ago| WallTime(self.taken_at.0.saturating_sub_unsigned(ago.0))),
        }))
    }
}

/// Returns a backup file made from a stopped node's data directory. Opening a log repairs and extends its
/// files, so this function reads a temporary copy in `scratch`, and changes nothing in `path`.
pub fn of_data_dir(path: &Path, scratch: &Path) -> Result<Vec<u8>, ExportError> {
    if !path.join("log").try_exists()? {
        return Err(ExportError::NoDataDir(path.into()));
    }
    if data_dir::lock_holder(path).is_some() {
        return Err(ExportError::InUse(path.into()));
    }
    let copy = tempfile::Builder::new().prefix(".tollgate-").tempdir_in(scratch)?;
    let data_dir = Arc::new(DataDir::copy(path, &copy.path().join("node"))?);
    copy_files(&path.join("snapshots"), &data_dir.snapshots_path())?;
    copy_files(&path.join("log"), &data_dir.log_path())?;

    let mut state = StateCopy::read(&data_dir)?;
    state.apply_whole_log()?;
    let never_confirmed = None;
    state.back_up(&data_dir.identity().cluster, never_confirmed)
}

/// Copies the files' contents without their permissions, so that the copies are writable even if the
/// originals are not.
fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for file in fs::read_dir(from)? {
        let file = file?;
        io::copy(&mut fs::File::open(file.path())?, &mut fs::File::create(to.join(file.file_name()))?)?;
    }
    Ok(())
}
