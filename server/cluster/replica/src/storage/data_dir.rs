//! A node's data directory: created once, for one node of one cluster, and used by one process at a time.
//!
//! [`DataDir::open`] locks the directory, and checks that its identity file names the expected cluster and
//! node. A node without a configured id gets its id later, through [`DataDir::admit`]. After the first write
//! to the log, [`DataDir::begin`] leaves a marker file, so that a lost log is never mistaken for a new log.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    process,
};

use serde::{Deserialize, Serialize};
use tollgate_runtime::atomic_file::{directory_of, is_temporary, sync_directory, write_private};

use crate::{
    discovery::Admission,
    entry::encode,
    fatal::{DataDirError, LockHolder, StorageError},
    members::{Incarnation, Members, NodeId},
};

/// The version of the directory layout that this binary writes. A directory with a newer layout is rejected.
pub const FORMAT: u32 = 1;

const IDENTITY: &str = "identity.toml";
/// The file that a running node has locked. It holds the id of that process.
const LOCK: &str = "lock";

/// The file in which `tollgate up` keeps the administrator's token that it has created.
pub const ADMINISTRATOR_TOKEN: &str = "administrator.token";
/// An empty marker file, created after the first write to the log. If it exists and the log is empty, the log
/// was lost.
const BEGUN: &str = "begun";
/// The file that stores [`Admission::founders`], in case the node crashes after taking its id and before
/// writing its log.
const FOUNDERS: &str = "founders";
/// An empty marker file that stops the directory's incarnation from changing at restarts. It is created once
/// a new cluster may count on this node as a founder. See [`persist_incarnation`].
const CONFIRMED: &str = "confirmed";

/// The placeholder id of a directory whose node has no id yet.
pub const NO_ID: NodeId = 0;

/// The cluster and the node that a directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's name.
    pub cluster: String,
    /// The node, or [`NO_ID`].
    pub node: NodeId,
    /// This directory's incarnation. While the node has no id, it changes each time the directory is
    /// opened, until [`persist_incarnation`] is called.
    pub incarnation: Incarnation,
}

/// A data directory, locked for this process until the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Identity,
    // Never read. The lock is released when the file is closed.
    _lock: File,
}

impl DataDir {
    /// Opens the directory of `node` in `cluster`, and creates it with mode 0700 if it does not exist. If
    /// `node` is `None`, any node's directory is accepted, and a new directory has no id until it is
    /// [admitted](DataDir::admit).
    pub fn open(
        path: &Path,
        cluster: &str,
        node: impl Into<Option<NodeId>>,
    ) -> Result<DataDir, DataDirError> {
        let node = node.into();
        match create_private_dir(path) {
            // A mounted volume may belong to another user, so that its mode cannot be changed. Creating the
            // first file shows whether it is writable.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && path.is_dir() => {}
            result => result.map_err(io_error(path))?,
        }
        let lock = lock(path)?;
        let identity = load_or_create_identity(path, cluster, node.unwrap_or(NO_ID))?;
        if identity.cluster != cluster {
            return Err(DataDirError::ForeignCluster {
                path: path.into(),
                found: identity.cluster,
                expected: cluster.to_owned(),
            });
        }
        let mut dir = DataDir { path: path.into(), identity, _lock: lock };
        match (dir.identity.node, node) {
            // A directory without an id takes the configured id.
            (NO_ID, Some(id)) => dir.admit(&Admission { id, founders: None })?,
            (found, Some(expected)) if found != expected => {
                return Err(DataDirError::ForeignNode { path: path.into(), found, expected });
            }
            _ => {}
        }
        Ok(dir)
    }

    /// Durably assigns a node id to a directory that has none. The list of founding members is written first,
    /// so a crash never leaves an id without that list.
    pub fn admit(&mut self, admission: &Admission) -> Result<(), DataDirError> {
        debug_assert_eq!(self.identity.node, NO_ID, "a directory has one id for ever");
        self.remove_log_and_snapshots()?;
        let identity = Identity { node: admission.id, ..self.identity.clone() };
        let files =
            [(FOUNDERS, encode(&admission.founders)), (IDENTITY, IdentityFile::print(&identity).into())];
        for (name, bytes) in files {
            let path = self.path.join(name);
            write_private(&path, &bytes).map_err(io_error(&path))?;
        }
        self.identity = identity;
        Ok(())
    }

    /// Discards the directory's node id, so that the node can join `cluster` as a new member. The old log is
    /// removed when the node gets its next id.
    pub fn reset(&mut self, cluster: &str) -> Result<(), DataDirError> {
        let confirmed = self.path.join(CONFIRMED);
        ignore_not_found(fs::remove_file(&confirmed)).map_err(io_error(&confirmed))?;
        self.identity = write_new_identity(&self.path, cluster, NO_ID)?;
        Ok(())
    }

    /// Removes the log and the snapshots that a [reset](DataDir::reset) left behind.
    fn remove_log_and_snapshots(&self) -> Result<(), DataDirError> {
        for directory in [self.log_path(), self.snapshots_path()] {
            ignore_not_found(fs::remove_dir_all(&directory)).map_err(io_error(&directory))?;
        }
        let begun = self.path.join(BEGUN);
        ignore_not_found(fs::remove_file(&begun)).map_err(io_error(&begun))
    }

    /// Returns the founding members that were stored when the node was admitted, if any.
    pub fn founders(&self) -> Result<Option<Members>, DataDirError> {
        let path = self.path.join(FOUNDERS);
        match fs::read(&path) {
            Ok(bytes) => {
                minicbor::decode(&bytes).map_err(|e| DataDirError::Damaged { path, reason: e.to_string() })
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(StorageError::read(&path, e).into()),
        }
    }

    /// Creates a directory at `path` with the identity of `original`, for reading copies of the original's
    /// files. No node may run on the copy.
    pub(crate) fn copy(original: &Path, path: &Path) -> Result<DataDir, DataDirError> {
        let identity_path = original.join(IDENTITY);
        let text = fs::read_to_string(&identity_path).map_err(|e| StorageError::read(&identity_path, e))?;
        let identity = IdentityFile::parse(&text, original, &identity_path)?;
        create_private_dir(path).map_err(io_error(path))?;
        Ok(DataDir { path: path.into(), identity, _lock: lock(path)? })
    }

    /// The cluster and the node that the directory belongs to.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The path of the log's directory.
    pub fn log_path(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The path of the snapshots' directory.
    pub fn snapshots_path(&self) -> PathBuf {
        self.path.join("snapshots")
    }

    /// Whether the log has ever been written to.
    pub fn has_begun(&self) -> bool {
        self.path.join(BEGUN).exists()
    }

    /// Records that the log has been written to. From now on, an empty log means that data was lost.
    pub fn begin(&self) -> Result<(), DataDirError> {
        let begun = self.path.join(BEGUN);
        write_private(&begun, &[]).map_err(io_error(&begun))
    }

    /// The path of the data directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Durably creates a directory that only its owner can access, together with any missing parents.
pub(super) fn create_private_dir(path: &Path) -> io::Result<()> {
    let missing_levels = path.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
    // A new directory is durable only once its parent is synced.
    path.ancestors().take(missing_levels).map(directory_of).try_for_each(sync_directory)
}

/// Makes a data directory's incarnation survive restarts. Otherwise a directory without a
/// node id gets a new incarnation each time that it is opened.
pub fn persist_incarnation(path: &Path) -> Result<(), DataDirError> {
    let confirmed = path.join(CONFIRMED);
    write_private(&confirmed, &[]).map_err(io_error(&confirmed))
}

/// The running node that has locked the directory, if there is one. Does not modify the directory.
pub fn lock_holder(path: &Path) -> Option<LockHolder> {
    let lock_path = path.join(LOCK);
    let lock = File::open(&lock_path).ok()?.try_lock();
    matches!(lock, Err(TryLockError::WouldBlock)).then(|| read_lock_holder(&lock_path))
}

fn read_lock_holder(lock_path: &Path) -> LockHolder {
    let text = fs::read_to_string(lock_path).unwrap_or_default();
    LockHolder { pid: text.trim().parse().ok() }
}

fn lock(path: &Path) -> Result<File, DataDirError> {
    let lock_path = path.join(LOCK);
    let open = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&lock_path);
    let file = open.map_err(io_error(&lock_path))?;
    match file.try_lock() {
        Ok(()) => {
            // The id only improves a message, so a full disk must not stop the node here.
            let _ = file.set_len(0).and_then(|()| writeln!(&file, "{}", process::id()));
            Ok(file)
        }
        Err(TryLockError::WouldBlock) => {
            Err(DataDirError::Locked { path: path.into(), holder: read_lock_holder(&lock_path) })
        }
        Err(TryLockError::Error(e)) => Err(io_error(&lock_path)(e)),
    }
}

/// Reads the directory's identity file. If there is none, creates it for `cluster` and `node`.
fn load_or_create_identity(path: &Path, cluster: &str, node: NodeId) -> Result<Identity, DataDirError> {
    let identity_path = path.join(IDENTITY);
    let text = match fs::read_to_string(&identity_path) {
        Ok(text) => text,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return create_identity(path, cluster, node),
        Err(e) => return Err(StorageError::read(&identity_path, e).into()),
    };
    let found = IdentityFile::parse(&text, path, &identity_path)?;
    if found.node == NO_ID && !path.join(CONFIRMED).exists() {
        // Choose a new random incarnation, because a directory without a node id may be a copy from a machine
        // image.
        return write_new_identity(path, &found.cluster, NO_ID);
    }
    Ok(found)
}

/// Writes the first identity file of a directory. Fails if the directory holds unrelated files.
fn create_identity(path: &Path, cluster: &str, node: NodeId) -> Result<Identity, DataDirError> {
    for entry in fs::read_dir(path).map_err(io_error(path))? {
        let name = entry.map_err(io_error(path))?.file_name();
        // An interrupted creation leaves the lock and a temporary file behind, and a new ext4 volume contains
        // `lost+found`.
        let is_expected = [LOCK, ADMINISTRATOR_TOKEN, "lost+found"].iter().any(|own| name == *own);
        let is_left_behind = name.as_encoded_bytes().starts_with(b".tmp") && is_temporary(Path::new(&name));
        if !is_expected && !is_left_behind {
            return Err(DataDirError::NotOurs { path: path.into(), identity: IDENTITY });
        }
    }
    write_new_identity(path, cluster, node)
}

/// Writes the identity file, with a new incarnation.
fn write_new_identity(path: &Path, cluster: &str, node: NodeId) -> Result<Identity, DataDirError> {
    let identity = Identity { cluster: cluster.to_owned(), node, incarnation: rand::random() };
    let identity_path = path.join(IDENTITY);
    write_private(&identity_path, IdentityFile::print(&identity).as_bytes())
        .map_err(io_error(&identity_path))?;
    Ok(identity)
}

fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    move |source| StorageError::write(path, source).into()
}

/// The identity as it is stored in the file.
#[derive(Serialize, Deserialize)]
struct IdentityFile {
    format: u32,
    cluster: String,
    node: NodeId,
    // Stored in hexadecimal, because TOML's integers are signed.
    incarnation: String,
}

/// Only the `format` field of the identity file. It is parsed first, because a newer format may have other
/// fields.
#[derive(Deserialize)]
struct FormatOnly {
    format: u32,
}

impl IdentityFile {
    fn parse(text: &str, dir: &Path, path: &Path) -> Result<Identity, DataDirError> {
        let damaged = |reason: String| DataDirError::Damaged { path: path.into(), reason };
        let FormatOnly { format } = toml::from_str(text).map_err(|e| damaged(e.message().to_owned()))?;
        if format > FORMAT {
            return Err(DataDirError::NewerFormat { known: FORMAT, path: dir.into(), found: format });
        }
        let file: IdentityFile = toml::from_str(text).map_err(|e| damaged(e.message().to_owned()))?;
        let incarnation = u64::from_str_radix(&file.incarnation, 16)
            .map_err(|e| damaged(format!("incarnation {:?}: {e}", file.incarnation)))?;
        Ok(Identity { cluster: file.cluster, node: file.node, incarnation })
    }

    fn print(identity: &Identity) -> String {
        let Identity { cluster, node, incarnation } = identity;
        format!(
            "# Whose directory this is. Do not edit, do not copy to another node.\n\
             format = {FORMAT}\ncluster = {}\nnode = {node}\nincarnation = \"{incarnation:016x}\"\n",
            toml::Value::String(cluster.clone()),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_keeps_its_identity_when_it_is_reopened() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node-1");
        let created = DataDir::open(&path, "test \"quoted\"", 1).unwrap().identity().clone();
        let found = DataDir::open(&path, "test \"quoted\"", 1).unwrap().identity().clone();
        assert_eq!(created, found);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(fs::metadata(path.join(IDENTITY)).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_data_directory_without_a_node_id_regenerates_its_random_id_until_that_id_is_confirmed() {
        let dir = tempfile::tempdir().unwrap();
        let incarnation = || DataDir::open(dir.path(), "c", None).unwrap().identity().incarnation;
        let first = incarnation();
        let second = incarnation();
        assert_ne!(first, second, "copies of the directory would be the same node");
        persist_incarnation(dir.path()).unwrap();
        assert_eq!(incarnation(), second);
    }

    #[test]
    fn assigning_a_node_id_keeps_the_random_id_of_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("lost+found")).unwrap();
        let open = || DataDir::open(dir.path(), "c", None).unwrap();
        let mut new = open();
        let empty = new.identity().clone();
        assert_eq!(empty.node, NO_ID);
        new.admit(&Admission { id: 3, founders: Some(Members::default()) }).unwrap();
        drop(new);
        assert_eq!(*open().identity(), Identity { node: 3, ..empty });
        assert_eq!(open().founders().unwrap(), Some(Members::default()));
    }

    #[test]
    fn a_data_directory_of_another_cluster_or_node_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path(), "ours", 1).unwrap());
        let refused = |cluster, node| DataDir::open(dir.path(), cluster, node).unwrap_err();
        assert!(matches!(refused("theirs", 1), DataDirError::ForeignCluster { .. }));
        assert!(matches!(refused("ours", 2), DataDirError::ForeignNode { found: 1, expected: 2, .. }));
    }

    #[test]
    fn two_processes_cannot_share_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let _open = DataDir::open(dir.path(), "c", 1).unwrap();
        let error = DataDir::open(dir.path(), "c", 1).unwrap_err();
        assert!(error.to_string().contains(&format!("another process (PID {})", process::id())), "{error}");
    }

    #[test]
    fn a_directory_with_unrelated_files_is_refused() {
        for name in ["thesis.tex", "notes.tmp"] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(name), "x").unwrap();
            assert!(matches!(DataDir::open(dir.path(), "c", 1), Err(DataDirError::NotOurs { .. })), "{name}");
        }
    }

    #[test]
    fn a_newer_format_is_reported_before_other_fields_are_parsed() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(IDENTITY), "format = 2\nshape = \"unknown\"\n").unwrap();
        assert!(matches!(DataDir::open(dir.path(), "c", 1), Err(DataDirError::NewerFormat { found: 2, .. })));
        fs::write(dir.path().join(IDENTITY), "format = 1\ncluster = 3\n").unwrap();
        assert!(matches!(DataDir::open(dir.path(), "c", 1), Err(DataDirError::Damaged { .. })));
    }

    #[test]
    fn a_path_that_is_a_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = DataDir::open(file.path(), "c", 1).unwrap_err();
        assert!(error.to_string().contains("data_dir"), "{error}");
    }
}
