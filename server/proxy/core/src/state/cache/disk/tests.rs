//! Tests eviction, invalidation and recovery of the response cache on disk.

use std::fs;

use tollgate_runtime::clock;

use super::*;

const BODY_BYTES: usize = 100_000;

// Cache sizes in bytes, for responses of `BODY_BYTES` plus the overhead of the database.
const ROOM_FOR_THREE: u64 = 380_000;
const ROOM_FOR_ONE: u64 = 150_000;

/// A response whose key, head and body are all filled with `number`. `lookup(number)` finds it.
fn response_with_size(number: u8, body_bytes: usize) -> Record {
    let now = clock::unix_seconds();
    let body = vec![number; body_bytes].into();
    Record {
        tenant: None,
        key: [number; 32],
        epoch: 7,
        version: 5,
        stored_at: now,
        expires_at: now + 3_600,
        head: vec![number],
        body,
    }
}

fn lookup(number: u8) -> Lookup {
    Lookup { key: [number; 32], epoch: 7, versions: 5..=5, stored_since: 0 }
}

async fn read_body(hit: Hit) -> Option<Bytes> {
    Some(hit.body.collect().await.ok()?.to_bytes())
}

/// Returns which of the numbered responses are still cached. Each lookup counts as a use.
async fn still_cached(disk: &Disk, numbers: RangeInclusive<u8>) -> Vec<u8> {
    let mut still_cached = Vec::new();
    for number in numbers {
        still_cached.extend(disk.read(lookup(number)).await.map(|hit| hit.head[0]));
    }
    still_cached
}

#[tokio::test]
async fn the_least_recently_used_responses_are_evicted_first_even_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("notes.txt"), "mine").unwrap();

    // Fill a cache that has room for three responses. Reading response 1 leaves response 2 as the least
    // recently used.
    let disk = Disk::open(directory.path(), ROOM_FOR_THREE).unwrap();
    assert!(Disk::open(directory.path(), ROOM_FOR_THREE).is_err(), "the directory was opened twice");
    for number in 1..=3 {
        disk.write(response_with_size(number, BODY_BYTES)).await;
    }
    assert_eq!(read_body(disk.read(lookup(1)).await.unwrap()).await.unwrap(), vec![1; BODY_BYTES]);
    drop(disk);

    // After a restart, response 4 evicts response 2. Response 5 is larger than the cache, and is not stored.
    let disk = Disk::open(directory.path(), ROOM_FOR_THREE).unwrap();
    disk.write(response_with_size(4, BODY_BYTES)).await;
    disk.write(response_with_size(5, 400_000)).await;
    assert_eq!(still_cached(&disk, 1..=5).await, [1, 3, 4]);
    drop(disk);

    // Restart with room for only one response.
    let disk = Disk::open(directory.path(), ROOM_FOR_ONE).unwrap();
    assert!(disk.sweep().await.unwrap() <= ROOM_FOR_ONE);
    assert_eq!(still_cached(&disk, 1..=5).await, [4]);
    drop(disk);

    // The database file has shrunk, and the unrelated `notes.txt` still exists.
    let sizes: Vec<_> =
        fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).collect();
    assert_eq!(sizes.len(), 2, "expected only the database and notes.txt");
    assert!(sizes.iter().sum::<u64>() <= ROOM_FOR_ONE, "the files have not shrunk: {sizes:?}");
}

#[tokio::test]
async fn expired_or_invalidated_responses_are_not_returned_from_the_disk_cache() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::open(directory.path(), 1 << 20).unwrap();

    // Both responses have epoch 7 and version 5. Response 2 has expired.
    disk.write(response_with_size(1, 0)).await;
    disk.write(Record { expires_at: clock::unix_seconds(), ..response_with_size(2, 10) }).await;
    for (why, invalid) in [
        ("expired", lookup(2)),
        ("from another cluster", Lookup { epoch: 8, ..lookup(1) }),
        ("invalidated", Lookup { versions: 6..=9, ..lookup(1) }),
        ("ahead of the cluster", Lookup { versions: 1..=4, ..lookup(1) }),
        ("too old", Lookup { stored_since: clock::unix_seconds(), ..lookup(1) }),
    ] {
        assert!(disk.read(invalid).await.is_none(), "found a response that is {why}");
    }

    // The first hit raises the entry's version from 5 to 9, so the range 6..=9 now matches too.
    assert!(disk.read(Lookup { versions: 5..=9, ..lookup(1) }).await.is_some());
    assert!(disk.read(Lookup { versions: 6..=9, ..lookup(1) }).await.is_some());
}

#[tokio::test]
async fn a_read_in_progress_never_returns_the_body_of_a_newer_cache_entry() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::open(&directory.path().join("cache"), 500_000).unwrap();
    disk.write(response_with_size(1, 200_000)).await;

    // Start two reads. The first still gets the original body after the entry is replaced and the cache
    // overflows.
    let first_read = disk.read(lookup(1)).await.unwrap();
    let second_read = disk.read(lookup(1)).await.unwrap();
    disk.write(Record { body: vec![9; 200_000].into(), ..response_with_size(1, 0) }).await;
    disk.write(response_with_size(2, 200_000)).await;
    disk.sweep().await.unwrap();
    assert_eq!(read_body(first_read).await.unwrap(), vec![1; 200_000]);

    // Recreate the database, so that response 3 reuses the entry's id. The second read must fail instead of
    // getting that body.
    fs::remove_dir_all(directory.path().join("cache")).unwrap();
    disk.sweep().await.unwrap();
    disk.write(response_with_size(3, 200_000)).await;
    let _other_reader = disk.read(lookup(3)).await.unwrap();
    assert_eq!(read_body(second_read).await, None);
    assert!(directory.path().join("cache").exists());
}

#[tokio::test]
async fn a_corrupt_disk_cache_is_replaced_by_an_empty_working_cache() {
    let directory = tempfile::tempdir().unwrap();
    Disk::open(directory.path(), 1 << 20).unwrap().write(response_with_size(1, 10)).await;
    for file in fs::read_dir(directory.path()).unwrap() {
        fs::write(file.unwrap().path(), [7; 10_000]).unwrap();
    }
    let disk = Disk::open(directory.path(), 1 << 20).unwrap();
    disk.write(response_with_size(2, 10)).await;
    assert_eq!(still_cached(&disk, 1..=2).await, [2]);
}
