//! Ensures that startup reads data from the disk, and not from the kernel's page cache.
//!
//! After a failed write or fsync, the kernel keeps the pages and marks them clean. Reads then return data
//! that never reached the disk, and the next fsync succeeds (Rebello et al., "Can Applications Recover from
//! fsync Failures?", ATC 2020). A restarted process would treat that data as durable. So startup first syncs
//! each file, which flushes the writes of a killed process, and then drops the file from the cache.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use tollgate_runtime::atomic_file::sync_directory;

use crate::fatal::StorageError;

/// Syncs a directory and all its files, and drops the files from the page cache.
pub(super) fn sync_and_drop(directory: &Path) -> Result<(), StorageError> {
    let unreadable = |error| StorageError::read(directory, error);
    for entry in fs::read_dir(directory).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        if entry.file_type().map_err(unreadable)?.is_file() {
            let path = entry.path();
            let file = File::open(&path).map_err(|error| StorageError::read(&path, error))?;
            file.sync_all()
                .and_then(|()| drop_pages(&file))
                .map_err(|error| StorageError::sync(&path, error))?;
        }
    }
    sync_directory(directory).map_err(|error| StorageError::sync(directory, error))
}

/// Drops a file from the page cache. Sync the file first, because only clean pages can be dropped.
#[cfg(target_os = "linux")]
fn drop_pages(file: &File) -> io::Result<()> {
    // Offset 0 without a length means the whole file.
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Does nothing, because other kernels are not known to mark pages clean after a failed write.
#[cfg(not(target_os = "linux"))]
fn drop_pages(_: &File) -> io::Result<()> {
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{env, io::IoSliceMut, path::PathBuf};

    use rustix::io::{Errno, ReadWriteFlags, preadv2};

    use super::*;

    /// Whether the beginning of a file can be read without the disk; `None` where the file system does not
    /// say.
    fn is_cached(path: &Path) -> Option<bool> {
        let file = File::open(path).expect("the file was written");
        let mut byte = [0];
        match preadv2(&file, &mut [IoSliceMut::new(&mut byte)], 0, ReadWriteFlags::NOWAIT) {
            Ok(_) => Some(true),
            Err(Errno::AGAIN) => Some(false),
            Err(_) => None,
        }
    }

    /// Writes a file in a new directory under `parent`. Returns `None` if that file system is not suitable
    /// for the test.
    fn write_cached_file(parent: PathBuf) -> Option<(tempfile::TempDir, PathBuf)> {
        // Skip a tmpfs, recognised by its `TMPFS_MAGIC` number, because it has no disk to read from.
        if rustix::fs::statfs(&parent).ok()?.f_type == 0x0102_1994 {
            return None;
        }
        let directory = tempfile::tempdir_in(parent).ok()?;
        let path = directory.path().join("written");
        fs::write(&path, [7; 100_000]).ok()?;
        if is_cached(&path)? { Some((directory, path)) } else { None }
    }

    #[test]
    fn syncing_a_directory_drops_its_files_from_the_page_cache() {
        let program = env::current_exe().unwrap();
        let places = [program.parent().unwrap().to_owned(), env::temp_dir(), "/var/tmp".into()];
        let Some((directory, path)) = places.into_iter().find_map(write_cached_file) else {
            eprintln!("no file system here says what is in the cache: nothing was shown");
            return;
        };
        // A subdirectory must not make the sync fail.
        fs::create_dir(directory.path().join("below")).unwrap();
        // Try repeatedly, because `is_cached` itself starts a read, which a fast disk may finish at once.
        let is_dropped = |_| {
            sync_and_drop(directory.path()).unwrap();
            is_cached(&path) == Some(false)
        };
        assert!((0..100).any(is_dropped));
        assert_eq!(fs::read(&path).unwrap(), [7; 100_000]);
    }
}
