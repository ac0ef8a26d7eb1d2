//! Explains a denied access by the owner of a file, as after a service was once started as root.

use std::{
    fmt, fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::process::geteuid;

/// A file or directory of another user than the one that runs this process.
#[derive(Debug)]
pub struct ForeignFile {
    path: PathBuf,
    owner: u32,
    /// The id of the user that runs this process.
    pub own_user: u32,
}

impl ForeignFile {
    /// `None` if `path` is missing or belongs to this process's user.
    pub fn at(path: &Path) -> Option<ForeignFile> {
        let owner = fs::metadata(path).ok()?.uid();
        let own_user = geteuid().as_raw();
        (owner != own_user).then(|| ForeignFile { path: path.to_owned(), owner, own_user })
    }
}

impl fmt::Display for ForeignFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ForeignFile { path, owner, own_user } = self;
        write!(
            formatter,
            "{} is owned by user {owner}, but this process runs as user {own_user}",
            path.display()
        )
    }
}
