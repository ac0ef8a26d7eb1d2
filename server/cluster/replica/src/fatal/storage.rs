//! A file operation that has failed, with the advice that fits its cause.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use rustix::io::Errno;
use tollgate_runtime::ownership::ForeignFile;

/// An error of the operating system at a file or directory in the data directory.
#[derive(Debug, thiserror::Error)]
#[error("{path} cannot be {verb}: {source}; {advice}", path = path.display())]
pub struct StorageError {
    path: PathBuf,
    verb: &'static str,
    source: io::Error,
    advice: String,
}

impl StorageError {
    /// The file cannot be opened or read.
    pub fn read(path: &Path, source: io::Error) -> StorageError {
        StorageError::new(path, "read", source)
    }

    /// The file cannot be created, changed or removed.
    pub fn write(path: &Path, source: io::Error) -> StorageError {
        StorageError::new(path, "written", source)
    }

    /// The file's fsync has failed.
    pub fn sync(path: &Path, source: io::Error) -> StorageError {
        StorageError::new(path, "synced", source)
    }

    fn new(path: &Path, verb: &'static str, source: io::Error) -> StorageError {
        StorageError { advice: advice(path, &source), path: path.to_owned(), verb, source }
    }
}

fn advice(path: &Path, error: &io::Error) -> String {
    if error.kind() == ErrorKind::PermissionDenied
        && let Some(foreign) = foreign_file(path)
    {
        return format!(
            "{foreign}: if that user has run this node, run `chown -R {}` on its data_dir, and otherwise choose \
             a data_dir that this user can write",
            foreign.own_user
        );
    }
    let advice = match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::NotADirectory | ErrorKind::AlreadyExists => {
            "choose a data_dir that this user can write, or correct its permissions"
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "free space on its disk, and start the node again"
        }
        ErrorKind::ReadOnlyFilesystem => {
            "choose a data_dir that this user can write, or see in `dmesg` why its file system is read-only"
        }
        _ if Errno::from_io_error(error) == Some(Errno::MFILE) => {
            "raise the limit on open files, and start the node again"
        }
        _ => {
            "check the disk with `dmesg` and `df`, and start the node again with its data; if that fails too, \
             replace the node"
        }
    };
    advice.to_owned()
}

/// Finds the file of another user that explains a denied access to `path`. It is `path` itself, an entry of
/// it, or the nearest directory above it that this user can see.
fn foreign_file(path: &Path) -> Option<ForeignFile> {
    let nearest = path.ancestors().find(|ancestor| ancestor.exists())?;
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    ForeignFile::at(nearest).or_else(|| entries.find_map(|entry| ForeignFile::at(&entry.path())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_follows_from_the_cause() {
        let directory = tempfile::tempdir().unwrap();
        for (errno, words) in [
            (Errno::IO, "start the node again with its data"),
            (Errno::NOSPC, "free space"),
            (Errno::ROFS, "read-only"),
            (Errno::MFILE, "limit on open files"),
            (Errno::ACCESS, "correct its permissions"),
        ] {
            let advice = advice(directory.path(), &errno.into());
            assert!(advice.contains(words), "{errno}: {advice}");
        }
    }
}
