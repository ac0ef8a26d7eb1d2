//! Measures a durable write to the log. The baseline writes the same bytes into a preallocated file and syncs them, which is the
//! least that any log must do. Prints rows for `docs/reference/performance.md`.

use std::{fs::File, io::Write, os::unix::fs::FileExt, path::Path, sync::Arc};

use protobuf::Message;
use raft::eraftpb::{Entry, HardState};
use tollgate_limiter::Nanos;
use tollgate_replica::storage::{
    LogStart, LogStore, Recovered, WriteBatch,
    data_dir::DataDir,
    engine::EngineFiles,
    journal::Journal,
    snapshot_file::{SnapshotFiles, seal},
};
use tollgate_runtime::clock;

/// An entry of 32 commands, as a leader under load packs them.
const ENTRY_BYTES: usize = 3_000;

/// The number of writes in one round.
const WRITES_PER_ROUND: u64 = 500;
const ROUNDS: usize = 8;
/// The size of the baseline's file. It is twice the payload of one round, so that no write has to extend the file.
const PLAIN_FILE_BYTES: usize = 2 * ENTRY_BYTES * WRITES_PER_ROUND as usize;

/// After this many entries, a compaction lets the log free its first files and reuse them.
const COMPACTION_INDEX: u64 = 20_000;

/// Enough entries to fill one file of the log.
const ENTRIES_PER_FILE: u64 = 3_000;

fn main() {
    println!("| case | the log | a plain file | log by file, median (least to greatest) |");
    println!("|---|---|---|---|");
    let dir = BenchDir::new();
    let mut last_index = 0;
    let (mut log, _) = dir.open();
    compare_with_plain_file("into new files", &dir, &mut log, &mut last_index);

    // Compact the log, so that it has files to recycle.
    append_until(&mut log, &mut last_index, COMPACTION_INDEX);
    log.write(&[compaction(last_index)]).expect("the write succeeds");
    // Fill the current file first. It was newly created, and the next case must measure only recycled files.
    append_until(&mut log, &mut last_index, COMPACTION_INDEX + ENTRIES_PER_FILE);
    compare_with_plain_file("into files that were used before", &dir, &mut log, &mut last_index);

    // Measure recovery.
    drop(log);
    let began = clock::monotonic();
    let entry_count = dir.count_recovered_entries();
    let millis = clock::monotonic().saturating_sub(began).0 as f64 / 1e6;
    println!("| read {entry_count} entries at a start | {millis:.0} ms | | |");
}

/// The directory of the log and the plain file, on the disk that is to be measured.
struct BenchDir(tempfile::TempDir);

impl BenchDir {
    fn new() -> BenchDir {
        BenchDir(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the disk"))
    }

    fn count_recovered_entries(&self) -> usize {
        let (_, recovered) = &self.open();
        recovered.entries.len()
    }

    fn open(&self) -> (Journal<EngineFiles>, Recovered) {
        let node_id = 1;
        let data_dir =
            DataDir::open(&self.0.path().join("node"), "bench", node_id).expect("a data directory");
        let snapshots = SnapshotFiles::new(data_dir.snapshots_path()).expect("a directory for snapshots");
        // The compaction refers to a snapshot at this index, so provide an empty one.
        snapshots.save(COMPACTION_INDEX, &seal(&[])).expect("the write succeeds");
        Journal::open(EngineFiles::new(Arc::new(data_dir), snapshots), None).expect("a log that can be read")
    }
}

fn append_until(log: &mut impl LogStore, last_index: &mut u64, until: u64) {
    for index in *last_index + 1..=until {
        log.write(&[batch(index)]).expect("the write succeeds");
    }
    *last_index = until;
}

/// Alternates between appending to the log and writing to a plain file, and prints a row.
fn compare_with_plain_file(case: &str, dir: &BenchDir, log: &mut impl LogStore, last_index: &mut u64) {
    let mut log_times = Vec::new();
    let mut plain_times = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        let plain_time = plain_write_time(dir.0.path());
        let log_time = median((0..WRITES_PER_ROUND).map(|_| {
            *last_index += 1;
            let batch = batch(*last_index);
            timed(|| log.write(&[batch]).expect("the write succeeds"))
        }));
        let log_us = log_time.0 as f64 / 1e3;
        let plain_us = plain_time.0 as f64 / 1e3;
        ratios.push(log_us / plain_us);
        log_times.push(log_us);
        plain_times.push(plain_us);
    }
    let log_time = sort_for_median(&mut log_times);
    let plain_time = sort_for_median(&mut plain_times);
    let ratio = sort_for_median(&mut ratios);
    // `ratios` is now sorted.
    let least = ratios[0];
    let greatest = ratios[ROUNDS - 1];
    println!(
        "| write and sync an entry of {ENTRY_BYTES} bytes {case}, p50 | {log_time:.0} µs | {plain_time:.0} µs | {ratio:.2} ({least:.2} to {greatest:.2}) |"
    );
}

/// The write that compacts the log up to `index`.
fn compaction(index: u64) -> WriteBatch {
    let log_start = LogStart {
        snapshot_index: COMPACTION_INDEX,
        snapshot_term: 1,
        compacted_index: index,
        compacted_term: 1,
    };
    WriteBatch { number: index, compact: Some(log_start), ..WriteBatch::default() }
}

fn batch(index: u64) -> WriteBatch {
    let data = vec![index as u8; ENTRY_BYTES].into();
    let entry = Entry { index, term: 1, data, ..Entry::default() };
    let hard_state = Some(HardState { term: 1, vote: 1, commit: index - 1, ..HardState::default() });
    WriteBatch { number: index, entries: vec![entry], hard_state, ..WriteBatch::default() }
}

/// The median time of a synced write into a preallocated file.
fn plain_write_time(dir: &Path) -> Nanos {
    let mut file = File::create(dir.join("plain")).expect("a new file");
    file.write_all(&vec![0; PLAIN_FILE_BYTES]).and_then(|()| file.sync_all()).expect("the write succeeds");
    let mut offset = 0;
    median((1..=WRITES_PER_ROUND).map(|index| {
        timed(|| {
            let bytes = batch(index).entries[0].write_to_bytes().expect("an entry can be encoded");
            file.write_all_at(&bytes, offset).and_then(|()| file.sync_data()).expect("the write succeeds");
            offset += bytes.len() as u64;
        })
    }))
}

fn timed(work: impl FnOnce()) -> Nanos {
    let began = clock::monotonic();
    work();
    clock::monotonic().saturating_sub(began)
}

fn median(times: impl Iterator<Item = Nanos>) -> Nanos {
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    times[times.len() / 2]
}

fn sort_for_median(values: &mut [f64]) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values[values.len() / 2]
}
