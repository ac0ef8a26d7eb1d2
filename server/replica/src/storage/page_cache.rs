//! What is read at a start must be what the disk has, not what the kernel remembers.
//!
//! After a write or an fsync that failed, the kernel keeps the pages and marks them clean: a process that reads them finds data that
//! never reached the disk, and the next fsync has nothing to complain about (Rebello et al., "Can Applications Recover from fsync
//! Failures?", ATC 2020). A process that is started again would count it as durable. So before a start believes a file, it syncs it,
//! which writes what a killed process has left, and drops it from the cache: what is read then comes from the disk.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::Path,
};

/// Syncs all files of a directory and their names, and drops them from the page cache.
pub(super) fn sync_and_drop(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            let file = File::open(entry.path())?;
            file.sync_all()?;
            drop_pages(&file)?;
        }
    }
    sync_directory(directory)
}

/// Makes the names in a directory durable.
pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    match File::open(directory) {
        // A process may be allowed to create files in a directory that it cannot read.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    }
}

/// Only clean pages can be dropped: sync the file first.
#[cfg(target_os = "linux")]
fn drop_pages(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Elsewhere the kernel is not known to forget what it could not write.
#[cfg(not(target_os = "linux"))]
fn drop_pages(_: &File) -> io::Result<()> {
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{env, io::IoSliceMut, path::PathBuf};

    use rustix::io::{Errno, ReadWriteFlags, preadv2};

    use super::*;

    /// Whether the beginning of a file can be read without the disk; `None` where the file system does not say.
    fn is_cached(path: &Path) -> Option<bool> {
        let (file, mut byte) = (File::open(path).expect("the file was written"), [0]);
        match preadv2(&file, &mut [IoSliceMut::new(&mut byte)], 0, ReadWriteFlags::NOWAIT) {
            Ok(_) => Some(true),
            Err(Errno::AGAIN) => Some(false),
            Err(_) => None,
        }
    }

    /// Writes a file in a directory of its own below this one, if that is on a disk and says what is in the cache.
    fn written(below: PathBuf) -> Option<(tempfile::TempDir, PathBuf)> {
        // The magic number of a file system that is memory: it has no disk to read from.
        rustix::fs::statfs(&below).ok().filter(|found| found.f_type != 0x0102_1994)?;
        let directory = tempfile::tempdir_in(below).ok()?;
        let path = directory.path().join("written");
        fs::write(&path, [7; 100_000]).ok()?;
        is_cached(&path).is_some_and(|is_cached| is_cached).then_some((directory, path))
    }

    #[test]
    fn what_was_in_the_cache_is_read_from_the_disk_again() {
        let program = env::current_exe().unwrap();
        let places = [program.parent().unwrap().to_owned(), env::temp_dir(), "/var/tmp".into()];
        let Some((directory, path)) = places.into_iter().find_map(written) else {
            eprintln!("no file system here says what is in the cache: nothing was shown");
            return;
        };
        fs::create_dir(directory.path().join("below")).unwrap();
        // To ask starts a read, and a quick disk may be done by the time of the answer.
        let is_dropped = |_| {
            sync_and_drop(directory.path()).unwrap();
            is_cached(&path) == Some(false)
        };
        assert!((0..100).any(is_dropped));
        assert_eq!(fs::read(&path).unwrap(), [7; 100_000]);
    }
}
