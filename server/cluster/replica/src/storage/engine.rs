//! The journal on the disk, in TiKV's raft-engine, with the snapshots beside it.
//!
//! raft-engine truncates a torn batch at the end of its last file, which is safe because such a batch was
//! never acknowledged. It rejects a bad batch in any other file, and reading all entries at startup finds
//! damaged entries. However, it cannot distinguish a torn end from a damaged batch frame in the *last* file,
//! and the log then ends early. Two checks detect this: a second record of the log's length ([`CommitMark`]),
//! and the leader's knowledge of what this node acknowledged ([`Fatal::LostEntries`]).

use std::{io, path::PathBuf, sync::Arc};

use raft::eraftpb::{Entry, HardState};
use raft_engine::{Command, Config, LogBatch, MessageExt, ReadableSize, RecoveryMode};
use tollgate_runtime::{atomic_file::sync_directory, clock};

use super::{
    LogFiles, LogStart, LogStore, Recovered, WriteBatch,
    commit_mark::CommitMark,
    data_dir::{DataDir, create_private_dir},
    file_system::LogFileSystem,
    page_cache::sync_and_drop,
    snapshot_file::SnapshotFiles,
};
use crate::{
    entry::encode,
    fatal::{Fatal, StorageError},
};

/// The id of the only Raft group in raft-engine.
const GROUP: u64 = 1;
const HARD_STATE: &[u8] = b"hard_state";
/// The raft-engine key of the [`LogStart`].
const LOG_START: &[u8] = b"mark";
/// The name of the file that records a recent commit index, which the log must at least reach.
const COMMIT_MARK: &str = "committed";

/// The target size of one log file. Disk space is freed in whole files.
const FILE_BYTES: u64 = 8 << 20;

/// The log size at which obsolete files are deleted. Compacted entries can therefore occupy up to this much
/// disk space.
const PURGE_BYTES: u64 = 32 << 20;

type Engine = raft_engine::Engine<LogFileSystem>;

/// Tells raft-engine the type and the index of a log entry.
struct RaftEntry;

impl MessageExt for RaftEntry {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// The log and snapshot files of a data directory, before the log is opened for writing.
#[derive(Debug)]
pub struct EngineFiles {
    data_dir: Arc<DataDir>,
    snapshots: SnapshotFiles,
}

impl EngineFiles {
    /// Creates a handle for the log and snapshot files in `data_dir`, without opening them. A missing log is
    /// created when the files are opened.
    pub fn new(data_dir: Arc<DataDir>, snapshots: SnapshotFiles) -> EngineFiles {
        EngineFiles { data_dir, snapshots }
    }

    fn unreadable(&self, reason: impl ToString) -> Fatal {
        Fatal::LogRead { path: self.path(), reason: reason.to_string() }
    }

    /// Converts the result of an engine's call that reads the log.
    fn check<T>(&self, system: &LogFileSystem, result: raft_engine::Result<T>) -> Result<T, Fatal> {
        system.check(result)?.map_err(|error| match error {
            // raft-engine lists and locks the directory without `LogFileSystem`.
            raft_engine::Error::Io(error) if error.raw_os_error().is_some() => {
                StorageError::write(&self.path(), error).into()
            }
            error => self.unreadable(error),
        })
    }

    fn open_engine(&self, system: &LogFileSystem) -> Result<Engine, Fatal> {
        let path = self.path();
        let config = Config {
            dir: path.to_str().ok_or_else(|| self.unreadable("its path is not UTF-8"))?.to_owned(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            recovery_threads: 1,
            // Entries are small and written at once: compressing them costs more than it saves.
            batch_compression_threshold: ReadableSize(0),
            target_file_size: ReadableSize(FILE_BYTES),
            purge_threshold: ReadableSize(PURGE_BYTES),
            ..Config::default()
        };
        let engine = self.check(system, Engine::open_with_file_system(config, Arc::new(system.clone())))?;
        // raft-engine syncs its first files, but not their directory entries.
        sync_directory(&path).map_err(|e| StorageError::sync(&path, e))?;
        Ok(engine)
    }

    fn load_log_start(&self, engine: &Engine) -> Result<LogStart, Fatal> {
        match engine.get(GROUP, LOG_START) {
            Some(bytes) => minicbor::decode(&bytes).map_err(|e| self.unreadable(e)),
            None => Ok(LogStart::default()),
        }
    }

    fn load_entries(engine: &Engine, log_start: &LogStart) -> raft_engine::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let Some(last) = engine.last_index(GROUP) else { return Ok(entries) };
        let first = log_start.compacted_index + 1;
        if first <= last {
            engine.fetch_entries_to::<RaftEntry>(GROUP, first, last + 1, None, &mut entries)?;
        }
        Ok(entries)
    }

    /// Fails if the log ends before an entry that is known to be committed.
    fn check_log_length(&self, last_index: u64, commit_mark: &CommitMark) -> Result<(), Fatal> {
        // The file is not synced, so a power cut can leave it empty. That must not stop the node.
        let committed = commit_mark.read().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read log/{COMMIT_MARK}: the log's length is not checked");
            0
        });
        if last_index < committed {
            let reason = format!("it ends at entry {last_index}, but entry {committed} was written");
            return Err(self.unreadable(reason));
        }
        Ok(())
    }
}

impl LogFiles for EngineFiles {
    type Store = EngineStore;

    fn sync_and_drop_cache(&self) -> Result<(), Fatal> {
        let log = self.path();
        create_private_dir(&log).map_err(|e| StorageError::write(&log, e))?;
        sync_and_drop(&log)?;
        sync_and_drop(&self.data_dir.snapshots_path())?;
        // Sync the directory entries of the log, the snapshots and the identity files.
        let data_dir = self.data_dir.path();
        Ok(sync_directory(data_dir).map_err(|e| StorageError::sync(data_dir, e))?)
    }

    fn open(&self) -> Result<(EngineStore, Recovered), Fatal> {
        let system = LogFileSystem::default();
        let engine = self.open_engine(&system)?;
        let hard_state: Option<HardState> =
            engine.get_message(GROUP, HARD_STATE).map_err(|e| self.unreadable(e))?;
        let log_start = self.load_log_start(&engine)?;
        let entries = self.check(&system, Self::load_entries(&engine, &log_start))?;
        let last_index = entries.last().map_or(log_start.compacted_index, |e| e.index);
        let commit_mark = CommitMark::new(self.path().join(COMMIT_MARK));
        self.check_log_length(last_index, &commit_mark)?;
        let snapshot = match log_start.snapshot() {
            None => Default::default(),
            Some(index) => self.snapshots.load(index)?,
        };
        // A new log has no hard state yet. `Journal::open` distinguishes a new log from a lost log.
        let recovered =
            Recovered { hard_state: hard_state.unwrap_or_default(), log_start, entries, snapshot };
        let snapshots = self.snapshots.clone();
        Ok((EngineStore { engine, system, path: self.path(), snapshots, commit_mark, last_index }, recovered))
    }

    /// Whether the journal has ever been written to.
    fn has_begun(&self) -> bool {
        self.data_dir.has_begun()
    }

    fn begin(&self) -> Result<(), Fatal> {
        Ok(self.data_dir.begin()?)
    }

    fn path(&self) -> PathBuf {
        self.data_dir.log_path()
    }
}

/// A [`LogStore`] on the disk.
pub struct EngineStore {
    engine: Engine,
    system: LogFileSystem,
    path: PathBuf,
    snapshots: SnapshotFiles,
    commit_mark: CommitMark,
    last_index: u64,
}

impl EngineStore {
    /// Converts the result of an engine's call that changes the log.
    fn check<T>(&self, result: raft_engine::Result<T>) -> Result<T, StorageError> {
        self.system.check(result)?.map_err(|error| StorageError::write(&self.path, io::Error::other(error)))
    }

    /// Translates `batch` into raft-engine operations in `log_batch`.
    fn stage(&mut self, batch: &WriteBatch, log_batch: &mut LogBatch) -> raft_engine::Result<()> {
        if let Some((log_start, _)) = &batch.install {
            // Delete the whole old log, including entries after the snapshot's index, because a deposed
            // leader may have written those entries.
            let index = self.last_index.max(log_start.compacted_index) + 1;
            log_batch.add_command(GROUP, Command::Compact { index });
            log_batch.put(GROUP, LOG_START.to_vec(), encode(log_start))?;
        }
        if let Some(last) = batch.entries.last() {
            log_batch.add_entries::<RaftEntry>(GROUP, &batch.entries)?;
            self.last_index = last.index;
        }
        if let Some(hard_state) = &batch.hard_state {
            log_batch.put_message(GROUP, HARD_STATE.to_vec(), hard_state)?;
        }
        if let Some(log_start) = &batch.compact {
            log_batch.add_command(GROUP, Command::Compact { index: log_start.compacted_index + 1 });
            log_batch.put(GROUP, LOG_START.to_vec(), encode(log_start))?;
        }
        Ok(())
    }
}

impl LogStore for EngineStore {
    fn write(&mut self, batches: &[WriteBatch]) -> Result<(), Fatal> {
        let mut log_batch = LogBatch::default();
        for batch in batches {
            if let Some((log_start, snapshot)) = &batch.install {
                self.snapshots.save(log_start.snapshot_index, snapshot)?;
            }
            let staged = self.stage(batch, &mut log_batch);
            self.check(staged)?;
        }
        // Pass `true` to sync the write to disk.
        self.check(self.engine.write(&mut log_batch, true))?;
        if let Some(hard_state) = batches.iter().rev().find_map(|batch| batch.hard_state.as_ref()) {
            self.commit_mark.advance(hard_state.commit, clock::monotonic());
        }
        // If the start of the log has moved, delete the snapshots and log files that are no longer needed.
        if let Some(log_start) = batches.iter().rev().find_map(new_log_start) {
            self.snapshots.remove_older_than(log_start.snapshot_index)?;
            // raft-engine returns the Raft groups that should compact their logs. Ignore that list: there is
            // only one group, and the replica compacts it when it reaches its size limit.
            self.check(self.engine.purge_expired_files())?;
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.engine.get_used_size() as u64
    }
}

/// Returns where the log begins after `batch`, if the batch installs a snapshot or compacts the log.
fn new_log_start(batch: &WriteBatch) -> Option<LogStart> {
    match &batch.install {
        Some((log_start, _)) => Some(*log_start),
        None => batch.compact,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{
        super::{journal::Journal, snapshot_file::seal},
        *,
    };

    /// Opens the journal as a starting node does.
    fn open(dir: &tempfile::TempDir) -> Result<(Journal<EngineFiles>, Recovered), Fatal> {
        let data_dir = DataDir::open(&dir.path().join("node"), "test", 1).unwrap();
        let snapshots = SnapshotFiles::new(data_dir.snapshots_path()).unwrap();
        Journal::open(EngineFiles::new(Arc::new(data_dir), snapshots), None)
    }

    fn snapshots(dir: &tempfile::TempDir) -> SnapshotFiles {
        SnapshotFiles::new(dir.path().join("node/snapshots")).unwrap()
    }

    fn entries(indexes: std::ops::Range<u64>, term: u64) -> Vec<Entry> {
        let entry = |index| Entry { index, term, data: vec![index as u8; 40].into(), ..Entry::default() };
        indexes.map(entry).collect()
    }

    fn batch(entries: Vec<Entry>, commit: u64) -> WriteBatch {
        WriteBatch { entries, hard_state: Some(state(commit)), ..WriteBatch::default() }
    }

    fn state(commit: u64) -> HardState {
        HardState { term: 3, vote: 2, commit, ..HardState::default() }
    }

    fn recover(dir: &tempfile::TempDir) -> Recovered {
        open(dir).unwrap().1
    }

    fn indexes_and_terms(recovered: &Recovered) -> Vec<(u64, u64)> {
        recovered.entries.iter().map(|entry| (entry.index, entry.term)).collect()
    }

    /// The log's only file.
    fn log_file(dir: &tempfile::TempDir) -> PathBuf {
        let files = fs::read_dir(dir.path().join("node/log")).unwrap().map(|file| file.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|e| e == "raftlog")).max().unwrap()
    }

    /// Returns the log file's contents, and the offset of the first byte that differs from its earlier
    /// contents `before`.
    fn last_write(dir: &tempfile::TempDir, before: &[u8]) -> (Vec<u8>, usize) {
        let after = fs::read(log_file(dir)).unwrap();
        let begin = after.iter().zip(before).take_while(|(new, old)| new == old).count();
        (after, begin)
    }

    #[test]
    fn entries_and_hard_state_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        assert!(recover(&dir).is_fresh());
        let (mut store, _) = open(&dir).unwrap();
        // The second batch overwrites entry 4 in term 3, which also removes entry 5.
        store.write(&[batch(entries(1..6, 1), 2), batch(entries(4..5, 3), 3)]).unwrap();
        drop(store);
        let recovered = recover(&dir);
        assert_eq!(indexes_and_terms(&recovered), [(1, 1), (2, 1), (3, 1), (4, 3)]);
        assert_eq!(recovered.hard_state, state(3));
    }

    #[test]
    fn an_installed_snapshot_replaces_the_log_and_later_entries_follow_it() {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, _) = open(&dir).unwrap();
        store.write(&[batch(entries(1..60, 1), 2)]).unwrap();
        let install = Some((LogStart::at(50, 2), seal(b"state")));
        store.write(&[WriteBatch { install, ..batch(Vec::new(), 50) }]).unwrap();
        store.write(&[batch(entries(51..53, 3), 52)]).unwrap();
        drop(store);
        let recovered = recover(&dir);
        assert_eq!(recovered.log_start, LogStart::at(50, 2));
        assert_eq!(recovered.snapshot, seal(b"state"));
        assert_eq!(indexes_and_terms(&recovered), [(51, 3), (52, 3)]);

        // A snapshot far beyond the end of the log replaces the log too.
        let (mut store, _) = open(&dir).unwrap();
        let install = Some((LogStart::at(900, 4), seal(b"later")));
        store.write(&[WriteBatch { install, ..batch(entries(901..902, 4), 900) }]).unwrap();
        drop(store);
        let recovered = recover(&dir);
        assert_eq!(recovered.log_start.snapshot_index, 900);
        assert_eq!(indexes_and_terms(&recovered), [(901, 4)]);
    }

    #[test]
    fn compaction_survives_a_restart_and_deletes_older_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, _) = open(&dir).unwrap();
        store.write(&[batch(entries(1..20, 1), 19)]).unwrap();
        for index in [8, 12] {
            snapshots(&dir).save(index, &seal(b"state")).unwrap();
        }
        let log_start =
            LogStart { snapshot_index: 12, snapshot_term: 1, compacted_index: 10, compacted_term: 1 };
        store.write(&[WriteBatch { compact: Some(log_start), ..WriteBatch::default() }]).unwrap();
        drop(store);
        let recovered = recover(&dir);
        assert_eq!(recovered.log_start, log_start);
        assert_eq!(recovered.entries.first().map(|entry| entry.index), Some(11));
        assert_eq!(fs::read_dir(dir.path().join("node/snapshots")).unwrap().count(), 1);
    }

    #[test]
    fn a_torn_write_at_the_end_of_the_log_is_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, _) = open(&dir).unwrap();
        store.write(&[batch(entries(1..4, 1), 2)]).unwrap();
        let before = fs::read(log_file(&dir)).unwrap();
        store.write(&[batch(entries(4..9, 1), 3)]).unwrap();
        let path = log_file(&dir);
        let (mut bytes, begin) = last_write(&dir, &before);
        drop(store);
        // The crash came in the middle of the last write.
        bytes.truncate(begin + 100);
        fs::write(path, bytes).unwrap();
        assert_eq!(indexes_and_terms(&recover(&dir)), [(1, 1), (2, 1), (3, 1)]);
    }

    #[test]
    fn a_torn_or_damaged_last_write_is_never_partly_recovered() {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, _) = open(&dir).unwrap();
        store.write(&[batch(entries(1..4, 1), 2)]).unwrap();
        let before = fs::read(log_file(&dir)).unwrap();
        store.write(&[batch(entries(4..6, 1), 3)]).unwrap();
        let path = log_file(&dir);
        let (whole, begin) = last_write(&dir, &before);
        drop(store);
        // The file may be padded with zeros after the last write.
        let end = whole.iter().rposition(|byte| *byte != 0).unwrap();
        for position in begin..=end {
            let torn = whole[..position].to_vec();
            let mut flipped = whole.clone();
            flipped[position] ^= 1 << (position % 8);
            for (bytes, is_torn) in [(torn, true), (flipped, false)] {
                fs::write(&path, bytes).unwrap();
                match open(&dir) {
                    Ok((_, recovered)) => {
                        let Recovered { entries: found, hard_state, .. } = recovered;
                        let is_write_complete = found == entries(1..6, 1) && hard_state == state(3);
                        let is_write_absent = found == entries(1..4, 1) && hard_state == state(2);
                        assert!(
                            is_write_complete || is_write_absent,
                            "byte {position} of {begin}..={end}: {hard_state:?}, {found:?}"
                        );
                    }
                    // A crash can tear the last write, so a torn log must open.
                    Err(fatal) => assert!(!is_torn, "byte {position} of {begin}..={end}: {fatal}"),
                }
            }
        }
    }

    #[test]
    fn damage_to_committed_entries_is_always_detected() {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, _) = open(&dir).unwrap();
        let before = fs::read(log_file(&dir)).unwrap();
        store.write(&[batch(entries(1..4, 1), 3)]).unwrap();
        let (bytes, begin) = last_write(&dir, &before);
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        store.write(&[batch(entries(4..9, 1), 8)]).unwrap();
        let path = log_file(&dir);
        drop(store);
        let whole = fs::read(&path).unwrap();
        for position in begin..=end {
            let mut damaged = whole.clone();
            damaged[position] ^= 0x10;
            fs::write(&path, damaged).unwrap();
            let opened = open(&dir);
            // Some bits are unused, so the log may open. All committed entries must then be intact.
            match opened {
                Ok((_, recovered)) => {
                    assert_eq!(recovered.entries, entries(1..9, 1), "byte {position} of {begin}..{end}");
                    assert_eq!(recovered.hard_state, state(8), "byte {position} of {begin}..{end}");
                }
                Err(fatal) => assert!(fatal.to_string().contains("log"), "{fatal}"),
            }
        }
    }
}
