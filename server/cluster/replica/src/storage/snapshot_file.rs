//! Snapshot files. Each snapshot is one file, written atomically and protected by a checksum.
//!
//! Layout: eight bytes of magic, the CRC-32 of the body (big endian), and the body: an encoded
//! [`crate::machine::Machine`]. The same bytes are sent to a follower that is too far behind for the log.
//! A body with this header is *sealed*.

use std::{
    fs::{self, File},
    io::{self, Seek, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use crc32fast::Hasher;
use minicbor::Encode;
use tollgate_runtime::atomic_file::{is_temporary, write_private, write_private_with};

use crate::fatal::{Fatal, StorageError};

use super::data_dir::create_private_dir;

const MAGIC: &[u8; 8] = b"TOLLSNP1";
const HEADER_BYTES: usize = MAGIC.len() + 4;

/// The number of bytes of a snapshot that are written and synced at a time. It is small because the log
/// shares the disk.
const PIECE_BYTES: usize = 256 << 10;

/// Prepends the header, with its checksum, to an encoded state machine.
pub fn seal(body: &[u8]) -> Bytes {
    [&header(crc32fast::hash(body)), body].concat().into()
}

fn header(crc: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    let (magic, checksum) = header.split_at_mut(MAGIC.len());
    magic.copy_from_slice(MAGIC);
    checksum.copy_from_slice(&crc.to_be_bytes());
    header
}

/// Verifies the header and the checksum, and returns the encoded state machine.
pub fn unseal(sealed: &[u8]) -> Result<&[u8], String> {
    let Some((header, body)) = sealed.split_at_checked(HEADER_BYTES) else {
        return Err(format!("it is only {} bytes long", sealed.len()));
    };
    let (magic, crc) = header.split_at(MAGIC.len());
    if magic != MAGIC {
        return Err("it is not a Tollgate snapshot, or a newer version wrote it".to_owned());
    }
    if crc != crc32fast::hash(body).to_be_bytes() {
        return Err("its checksum does not match its content".to_owned());
    }
    Ok(body)
}

/// The directory of the snapshots.
#[derive(Clone, Debug)]
pub struct SnapshotFiles {
    path: PathBuf,
}

impl SnapshotFiles {
    /// Opens the snapshot directory `path`, creating it if needed. Deletes temporary files left by
    /// interrupted writes.
    pub fn new(path: PathBuf) -> Result<SnapshotFiles, Fatal> {
        create_private_dir(&path)
            .and_then(|()| remove_interrupted(&path))
            .map_err(|source| StorageError::write(&path, source))?;
        Ok(SnapshotFiles { path })
    }

    /// The file of the snapshot that ends at entry `index`.
    pub fn path(&self, index: u64) -> PathBuf {
        self.path.join(format!("{index:020}.snapshot"))
    }

    /// Durably writes a snapshot that already has its header.
    pub fn save(&self, index: u64, sealed: &[u8]) -> Result<(), Fatal> {
        let path = self.path(index);
        write_private(&path, sealed).map_err(|source| StorageError::write(&path, source).into())
    }

    /// Encodes a state machine into a durable snapshot file, piece by piece. Each piece is synced before
    /// `pause` is called, so an fsync of the log on the same file system waits for at most one piece.
    pub fn save_throttled(
        &self,
        index: u64,
        machine: &impl Encode<()>,
        pause: impl FnMut(),
    ) -> Result<(), Fatal> {
        let path = self.path(index);
        let write = |file: &mut File| {
            // Reserve space for the header, which is written last because it holds the body's checksum.
            file.write_all(&[0; HEADER_BYTES])?;
            let mut body =
                BodyWriter { file, crc: Hasher::new(), piece: Vec::with_capacity(PIECE_BYTES), pause };
            minicbor::encode(machine, &mut body).map_err(io::Error::other)?;
            let crc = body.end()?;
            file.rewind()?;
            file.write_all(&header(crc))
        };
        write_private_with(&path, write).map_err(|source| StorageError::write(&path, source).into())
    }

    /// Reads and checks a snapshot.
    pub fn load(&self, index: u64) -> Result<Bytes, Fatal> {
        let path = self.path(index);
        let damaged = |reason| Fatal::SnapshotRead { path: path.clone(), reason };
        let sealed = fs::read(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => damaged(error.to_string()),
            _ => StorageError::read(&path, error).into(),
        })?;
        unseal(&sealed).map_err(damaged)?;
        Ok(sealed.into())
    }

    /// Deletes the snapshots that are older than the snapshot at `index`. Newer snapshots stay, because the
    /// log may be about to refer to them.
    pub fn remove_older_than(&self, index: u64) -> Result<(), Fatal> {
        self.remove_older(&self.path(index)).map_err(|source| StorageError::write(&self.path, source).into())
    }

    fn remove_older(&self, kept: &Path) -> io::Result<()> {
        for file in fs::read_dir(&self.path)? {
            let path = file?.path();
            // File names are zero-padded, so they sort by index.
            if path.extension().is_some_and(|e| e == "snapshot") && *path < *kept {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

/// A writer for the body of a snapshot file, which computes the checksum and syncs each piece.
struct BodyWriter<'a, R> {
    file: &'a mut File,
    crc: Hasher,
    piece: Vec<u8>,
    pause: R,
}

impl<R: FnMut()> BodyWriter<'_, R> {
    fn write_piece(&mut self) -> io::Result<()> {
        self.crc.update(&self.piece);
        self.file.write_all(&self.piece)?;
        self.piece.clear();
        self.file.sync_data()?;
        (self.pause)();
        Ok(())
    }

    /// Writes the last piece. Returns the checksum of the body.
    fn end(mut self) -> io::Result<u32> {
        self.write_piece()?;
        Ok(self.crc.finalize())
    }
}

impl<R: FnMut()> minicbor::encode::Write for BodyWriter<'_, R> {
    type Error = io::Error;

    fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.piece.len() == PIECE_BYTES {
                self.write_piece()?;
            }
            let (fitting, rest) = bytes.split_at((PIECE_BYTES - self.piece.len()).min(bytes.len()));
            self.piece.extend_from_slice(fitting);
            bytes = rest;
        }
        Ok(())
    }
}

fn remove_interrupted(path: &Path) -> io::Result<()> {
    for file in fs::read_dir(path)? {
        let path = file?.path();
        if is_temporary(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use minicbor::bytes::ByteVec;

    use super::*;

    fn files(dir: &tempfile::TempDir) -> SnapshotFiles {
        SnapshotFiles::new(dir.path().join("snapshots")).unwrap()
    }

    #[test]
    fn the_temporary_file_of_an_interrupted_snapshot_write_is_deleted_at_startup() {
        let dir = tempfile::tempdir().unwrap();
        files(&dir).save(7, &seal(b"state")).unwrap();
        let interrupted = files(&dir).path(9).with_extension("tmp");
        fs::write(&interrupted, b"half").unwrap();
        assert!(files(&dir).load(7).is_ok());
        assert!(!interrupted.exists());
    }

    #[test]
    fn a_saved_snapshot_can_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        files(&dir).save(7, &seal(b"state")).unwrap();
        assert_eq!(unseal(&files(&dir).load(7).unwrap()), Ok(&b"state"[..]));
    }

    #[test]
    fn a_snapshot_that_was_saved_in_pieces_can_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let body = ByteVec::from(vec![7; 2 * PIECE_BYTES]);
        let mut pauses = 0;
        files(&dir).save_throttled(7, &body, || pauses += 1).unwrap();
        let loaded = files(&dir).load(7).unwrap();
        assert!(loaded == seal(&minicbor::to_vec(&body).unwrap()));
        // Expect two full pieces, and a third because the encoding adds a length prefix.
        assert_eq!(pauses, 3);
    }

    #[test]
    fn cleanup_deletes_only_snapshots_older_than_the_given_index() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir);
        for index in [9, 10, 11] {
            files.save(index, &seal(b"state")).unwrap();
        }
        files.remove_older_than(10).unwrap();
        assert!(files.load(9).is_err());
        assert!(files.load(10).is_ok() && files.load(11).is_ok());
    }

    #[test]
    fn loading_a_damaged_snapshot_fails_with_the_name_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let files = files(&dir);
        let mut sealed = seal(b"state").to_vec();
        for position in 0..sealed.len() {
            sealed[position] ^= 4;
            files.save(7, &sealed).unwrap();
            let error = files.load(7).unwrap_err().to_string();
            assert!(error.contains("00000000000000000007.snapshot"), "{error}");
            sealed[position] ^= 4;
        }
        files.save(7, &sealed[..5]).unwrap();
        assert!(files.load(7).is_err());
    }
}
