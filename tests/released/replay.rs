//! Replays the log of each release, and compares the digests with those that the release itself computed.
//!
//! A difference means that a node would diverge from its peers during an upgrade. Give the change a new log
//! version, and do not record the log again. `record_log.py` describes the archives.

#![allow(clippy::unwrap_used, reason = "a damaged recording should fail the test")]

use std::{collections::BTreeMap, fs, path::Path, process::Command, sync::Arc};

use tollgate_limiter::LogVersion;
use tollgate_replica::{
    entry::Entry,
    machine::Machine,
    storage::{
        Recovered,
        data_dir::DataDir,
        engine::EngineFiles,
        journal::Journal,
        snapshot_file::{SnapshotFiles, unseal},
    },
};

#[test]
#[ignore = "needs tar and xz: cargo test --workspace --test replay -- --ignored"]
fn the_log_of_each_release_gives_the_digests_that_the_release_computed() {
    let mut differences = Vec::new();
    for line in include_str!("commits.txt").lines() {
        let (version, _commit) = line.split_once(' ').unwrap();
        let directory = tempfile::tempdir().unwrap();
        let archive = format!("{version}/log.tar.xz");
        let tar = Command::new("tar").args(["-xf", &archive, "-C"]).arg(directory.path()).status().unwrap();
        assert!(tar.success(), "cannot unpack {archive}");

        let digests = replay(&read_log(&directory.path().join("data")));
        let recorded = fs::read_to_string(directory.path().join("digests.txt")).unwrap();
        assert!(!recorded.is_empty(), "{archive} has no digests");
        for line in recorded.lines() {
            let (index, expected) = line.split_once(' ').unwrap();
            let digest = format!("{:016x}", digests[&index.parse::<u64>().unwrap()]);
            if digest != expected {
                differences
                    .push(format!("{version}: the digest at entry {index} is {digest}, and was {expected}"));
                break;
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

fn read_log(path: &Path) -> Recovered {
    let data_dir = DataDir::open(path, "recorded", 1).unwrap();
    let snapshots = SnapshotFiles::new(data_dir.snapshots_path()).unwrap();
    let (_, log) = Journal::open(EngineFiles::new(Arc::new(data_dir), snapshots), None).unwrap();
    log
}

/// Returns the digest at each index of the log.
fn replay(log: &Recovered) -> BTreeMap<u64, u64> {
    let mut machine = Machine::decode(unseal(&log.snapshot).unwrap()).unwrap();
    let mut digests = BTreeMap::new();
    for stored in &log.entries {
        // A term begins with an empty entry.
        if !stored.data.is_empty() {
            let entry = Entry::decode(&stored.data, LogVersion::LATEST).unwrap();
            machine.apply((stored.index, stored.term), &entry, &mut Vec::new());
        }
        digests.insert(stored.index, machine.digest());
    }
    digests
}
