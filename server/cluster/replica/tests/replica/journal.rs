//! Recovery of the log at startup, after crashes and disk faults.
//!
//! The journal wraps the Raft log's storage. After its first write it stores a marker, so that a lost log can
//! be told apart from a new node's empty log.

use raft::eraftpb::Entry;
use tollgate_replica::{
    fatal::Fatal,
    storage::{LogStore, WriteBatch, journal::Journal},
};
use tollgate_sim::memory_store::MemoryStore;

fn batch_at_index(index: u64) -> WriteBatch {
    let entry = Entry { index, term: 1, ..Entry::default() };
    WriteBatch { number: index, entries: vec![entry], ..WriteBatch::default() }
}

#[test]
fn the_loss_of_a_written_journal_is_detected() {
    let disk = MemoryStore::new();
    let (mut journal, recovered) = Journal::open(disk.clone(), None).unwrap();
    assert!(recovered.is_fresh());
    drop(Journal::open(disk.clone(), None).expect("a journal that was never written opens again"));
    journal.write(&[batch_at_index(1)]).unwrap();
    disk.lose_log();
    assert!(matches!(Journal::open(disk, None), Err(Fatal::LostLog { .. })));
}

#[test]
fn a_journal_recovers_its_entries_even_if_its_marker_is_missing() {
    let disk = MemoryStore::new();

    // Write to the disk directly, so that the marker is missing.
    disk.clone().write(&[batch_at_index(1)]).unwrap();
    let (_, recovered) = Journal::open(disk.clone(), None).unwrap();
    assert_eq!(recovered.entries.len(), 1);
    disk.lose_log();
    assert!(
        matches!(Journal::open(disk, None), Err(Fatal::LostLog { .. })),
        "opening must restore the marker"
    );
}

#[test]
fn recovery_ignores_entries_that_a_failed_sync_left_in_the_page_cache() {
    let disk = MemoryStore::new();
    let (mut journal, _) = Journal::open(disk.clone(), None).unwrap();
    journal.write(&[batch_at_index(1)]).unwrap();
    disk.write_unsynced(batch_at_index(2));
    disk.fail_sync();
    assert_eq!(disk.load().entries.len(), 2, "the page cache still has the unwritten entry");

    // Recovery skips the unsynced entry, so it can be written again durably.
    let (mut journal, recovered) = Journal::open(disk.clone(), None).unwrap();
    assert_eq!(recovered.entries.len(), 1);
    journal.write(&[batch_at_index(2), batch_at_index(3)]).unwrap();
    disk.cut_power();
    assert_eq!(disk.load().entries.len(), 3);
}

#[test]
fn the_initial_state_of_a_cluster_is_written_only_to_an_empty_log() {
    let disk = MemoryStore::new();
    let (_, recovered) = Journal::open(disk.clone(), Some(batch_at_index(1))).unwrap();
    assert_eq!(recovered, disk.load());
    let (_, again) = Journal::open(disk, Some(batch_at_index(7))).unwrap();
    assert_eq!(again, recovered);
}
