//! Large cached answers, one file each, within a bound. The least recently used go first.
//!
//! A file's name is its expiry and a random number. It is valid for as long as the cluster has a result that names it, so the files
//! of an earlier run stay useful, and losing them costs only calls.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::unix_time;

pub struct Disk {
    directory: PathBuf,
    bytes_max: u64,
    index: Mutex<Index>,
    _lock: File,
}

struct Index {
    sizes: LruCache<String, u64>,
    bytes: u64,
}

pub fn new_name(time: Duration) -> String {
    format!("{}-{:032x}.answer", unix_time() + time.as_secs() + 1, rand::random::<u128>())
}

/// `None` if this is not the name of an answer. Names come from the cluster, so they must not be able to leave the directory.
fn expiry(name: &str) -> Option<u64> {
    let (expiry, number) = name.strip_suffix(".answer")?.split_once('-')?;
    expiry.parse().ok().filter(|_| number.len() == 32 && number.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

impl Disk {
    pub fn open(directory: &Path, bytes_max: u64) -> io::Result<Disk> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let lock = File::open(directory)?;
        lock.try_lock()
            .map_err(|_| io::Error::other("another proxy uses this directory; give each its own"))?;
        let index = Mutex::new(Index { sizes: LruCache::unbounded(), bytes: 0 });
        let disk = Disk { directory: directory.to_owned(), bytes_max, index, _lock: lock };
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if let Some(name) = entry.file_name().to_str().filter(|name| expiry(name).is_some()) {
                disk.add(&mut disk.index.lock(), name.to_owned(), entry.metadata()?.len());
            }
        }
        Ok(disk)
    }

    pub async fn read(self: &Arc<Disk>, name: String) -> Option<Bytes> {
        expiry(&name)?;
        let disk = self.clone();
        let read = move || {
            disk.index.lock().sizes.get(&name)?;
            fs::read(disk.directory.join(name)).ok()
        };
        spawn_blocking(read).await.ok()?.map(Bytes::from)
    }

    /// Returns whether the answer was written.
    pub async fn write(self: &Arc<Disk>, name: String, answer: Vec<u8>) -> bool {
        if expiry(&name).is_none() || answer.len() as u64 > self.bytes_max {
            return false;
        }
        let disk = self.clone();
        let write = move || {
            let (mut index, path) = (disk.index.lock(), disk.directory.join(&name));
            disk.add(&mut index, name, answer.len() as u64);
            OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(path)?
                .write_all(&answer)
        };
        let written = spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| warn!(%error, "an answer cannot be cached on the disk")).is_ok()
    }

    /// Removes the answers that have expired, and returns the bytes that are left.
    pub fn sweep(&self) -> u64 {
        let (mut index, now) = (self.index.lock(), Some(unix_time()));
        let expired: Vec<_> =
            index.sizes.iter().map(|(name, _)| name).filter(|name| expiry(name) < now).cloned().collect();
        expired.iter().for_each(|name| self.remove(&mut index, name));
        index.bytes
    }

    fn add(&self, index: &mut Index, name: String, size: u64) {
        index.bytes = index.bytes + size - index.sizes.put(name, size).unwrap_or_default();
        while index.bytes > self.bytes_max
            && let Some(oldest) = index.sizes.peek_lru().map(|(name, _)| name.clone())
        {
            self.remove(index, &oldest);
        }
    }

    fn remove(&self, index: &mut Index, name: &str) {
        index.bytes -= index.sizes.pop(name).unwrap_or_default();
        // Somebody else may have removed it.
        let _ = fs::remove_file(self.directory.join(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_bound_holds_across_runs_and_other_files_stay() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("notes.txt"), "mine").unwrap();
        let disk = Arc::new(Disk::open(directory.path(), 250).unwrap());
        assert!(Disk::open(directory.path(), 250).is_err());
        let [first, second, third] = [(); 3].map(|()| new_name(Duration::from_secs(3_600)));
        assert!(
            disk.write(first.clone(), vec![1; 100]).await && disk.write(second.clone(), vec![2; 100]).await
        );
        assert_eq!(disk.read(first.clone()).await.unwrap(), vec![1; 100]);
        assert!(
            disk.write(third, vec![3; 100]).await
                && disk.write(format!("1-{:032x}.answer", 7), vec![4; 9]).await
        );
        assert!(disk.read(second).await.is_none() && disk.read(first).await.is_some());
        assert!(
            !disk.write("../x.answer".to_owned(), vec![0]).await
                && disk.read("notes.txt".to_owned()).await.is_none()
        );
        assert_eq!(disk.sweep(), 200);
        drop(disk);
        assert_eq!(Disk::open(directory.path(), 150).unwrap().sweep(), 100);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}
