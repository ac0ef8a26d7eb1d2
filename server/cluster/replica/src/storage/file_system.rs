//! The file system under raft-engine. It remembers which file has failed, and why.
//!
//! raft-engine's own errors name neither the file nor the system's error, and it panics if an fsync fails. So
//! a failed fsync is hidden from raft-engine, and [`LogFileSystem::check`] reports it when the engine's call
//! has returned. Until then, the engine believes that its data is durable. It must not act on that, as by
//! deleting a file that it has just copied, so no later change takes effect.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Read, Seek, SeekFrom, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};

use crate::fatal::StorageError;

/// Opens the log's files. Clones share their record of failures.
#[derive(Clone, Default)]
pub struct LogFileSystem(Arc<Mutex<Failures>>);

#[derive(Default)]
struct Failures {
    /// The last failure since the previous check. No failure replaces that of an fsync.
    last: Option<StorageError>,
    has_failed_sync: bool,
}

impl LogFileSystem {
    /// Call this with the result of each call of the engine. Fails if a file operation is why that call has
    /// failed, or if an fsync has failed. Otherwise it returns the engine's result.
    pub fn check<T>(&self, result: raft_engine::Result<T>) -> Result<raft_engine::Result<T>, StorageError> {
        let mut failures = self.0.lock();
        match failures.last.take() {
            Some(failure) if failures.has_failed_sync || result.is_err() => Err(failure),
            _ if failures.has_failed_sync => Ok(Err(earlier_sync_failed().into())),
            _ => Ok(result),
        }
    }

    /// Runs an operation that changes the file `path`, unless an fsync has failed.
    fn change<T>(&self, path: &Path, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.0.lock().has_failed_sync {
            return Err(earlier_sync_failed());
        }
        operation().map_err(|error| self.record(path, error, StorageError::write))
    }

    /// Remembers a failure, and returns the error for raft-engine.
    fn record(
        &self,
        path: &Path,
        error: io::Error,
        describe: fn(&Path, io::Error) -> StorageError,
    ) -> io::Error {
        let kind = error.kind();
        // raft-engine looks for this word, and then continues in a recycled file, which needs no new space.
        let text = if kind == ErrorKind::StorageFull { "nospace".to_owned() } else { error.to_string() };
        let mut failures = self.0.lock();
        if !failures.has_failed_sync {
            failures.last = Some(describe(path, error));
        }
        io::Error::new(kind, text)
    }

    fn open_for_writing(&self, path: &Path, create: bool) -> io::Result<LogFile> {
        let open = || OpenOptions::new().read(true).write(true).create(create).mode(0o644).open(path);
        Ok(LogFile { file: self.change(path, open)?, path: path.to_owned(), system: self.clone() })
    }
}

fn earlier_sync_failed() -> io::Error {
    io::Error::other("an earlier fsync has failed")
}

impl FileSystem for LogFileSystem {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        self.open_for_writing(path.as_ref(), true)
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<LogFile> {
        let path = path.as_ref();
        if permission == Permission::ReadWrite {
            return self.open_for_writing(path, false);
        }
        let file = File::open(path).map_err(|error| self.record(path, error, StorageError::read))?;
        Ok(LogFile { file, path: path.to_owned(), system: self.clone() })
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.change(path.as_ref(), || fs::remove_file(&path))
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.change(from.as_ref(), || fs::rename(&from, &to))
    }

    fn new_reader(&self, file: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { log_file: file, offset: 0 })
    }

    fn new_writer(&self, file: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { log_file: file, offset: 0 })
    }
}

/// An open file of the log.
pub struct LogFile {
    file: File,
    path: PathBuf,
    system: LogFileSystem,
}

impl LogFile {
    fn read_failed(&self, error: io::Error) -> io::Error {
        self.system.record(&self.path, error, StorageError::read)
    }
}

impl Handle for LogFile {
    fn truncate(&self, length: usize) -> io::Result<()> {
        // The engine truncates its file when it closes. It would log a failure after the real cause.
        if self.system.0.lock().has_failed_sync {
            return Ok(());
        }
        self.system.change(&self.path, || self.file.set_len(length as u64))
    }

    fn file_size(&self) -> io::Result<usize> {
        Ok(self.file.metadata().map_err(|error| self.read_failed(error))?.len() as usize)
    }

    fn sync(&self) -> io::Result<()> {
        if self.system.0.lock().has_failed_sync {
            return Ok(());
        }
        // On a Mac, this also flushes the drive's cache, which a plain `fsync` does not.
        if let Err(error) = self.file.sync_data() {
            let last = Some(StorageError::sync(&self.path, error));
            *self.system.0.lock() = Failures { last, has_failed_sync: true };
        }
        Ok(())
    }
}

/// A position in a file, which other cursors share.
pub struct Cursor {
    log_file: Arc<LogFile>,
    offset: u64,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let log_file = &self.log_file;
        let count =
            log_file.file.read_at(buffer, self.offset).map_err(|error| log_file.read_failed(error))?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let LogFile { file, path, system } = &*self.log_file;
        system.change(path, || file.write_all_at(bytes, self.offset))?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        let (base, distance) = match position {
            SeekFrom::Start(offset) => (offset, 0),
            SeekFrom::Current(distance) => (self.offset, distance),
            SeekFrom::End(distance) => (self.log_file.file_size()? as u64, distance),
        };
        self.offset = base.checked_add_signed(distance).ok_or(ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, length: usize) -> io::Result<()> {
        self.log_file.truncate(length)?;
        self.offset = length as u64;
        Ok(())
    }

    /// Reserves space, so that an fsync need not record a new length of the file.
    #[cfg(target_os = "linux")]
    fn allocate(&mut self, offset: usize, length: usize) -> io::Result<()> {
        use rustix::{
            fs::{FallocateFlags, fallocate},
            io::Errno,
        };

        let LogFile { file, path, system } = &*self.log_file;
        system.change(path, || match fallocate(file, FallocateFlags::empty(), offset as u64, length as u64) {
            Err(Errno::OPNOTSUPP) => Ok(()),
            result => Ok(result?),
        })
    }

    #[cfg(not(target_os = "linux"))]
    fn allocate(&mut self, _offset: usize, _length: usize) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_failed_fsync_is_reported_with_its_file_and_ends_all_changes() {
        let directory = tempfile::tempdir().unwrap();
        let system = LogFileSystem::default();
        let old = directory.path().join("old");
        let mut writer = system.new_writer(Arc::new(system.create(&old).unwrap())).unwrap();
        writer.write_all(b"entries").unwrap();

        // Linux cannot sync this device.
        let unsyncable = system.open("/dev/null", Permission::ReadWrite).unwrap();
        unsyncable.sync().expect("raft-engine would panic");
        assert!(system.delete(&old).is_err() && writer.write(b"x").is_err());
        writer.truncate(0).expect("raft-engine would log this");
        assert!(system.create(directory.path().join("new")).is_err());
        assert_eq!(fs::read(&old).unwrap(), b"entries");

        let message = system.check(Ok(())).unwrap_err().to_string();
        assert!(message.starts_with("/dev/null cannot be synced: Invalid argument"), "{message}");
        assert!(system.check(Ok(())).unwrap().is_err(), "no later call may succeed");
    }

    #[test]
    fn a_full_disk_is_reported_only_if_the_engine_gives_up() {
        let system = LogFileSystem::default();
        let full = Arc::new(system.open("/dev/full", Permission::ReadWrite).unwrap());
        let write = || system.new_writer(full.clone()).unwrap().write(b"x").unwrap_err();

        assert_eq!(write().to_string(), "nospace");
        assert!(system.check(Ok(())).unwrap().is_ok());
        let message = system.check::<()>(Err(write().into())).unwrap_err().to_string();
        assert!(message.starts_with("/dev/full cannot be written: No space left"), "{message}");
    }
}
