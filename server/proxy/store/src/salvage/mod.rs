//! Rebuilds a damaged SQLite store from its readable rows.
//!
//! **Invariant:** a call is saved only with its current state, so a call that was sent never waits again.
//! That is why rows are read only through their tables. A search of the file's pages could find more rows,
//! but also outdated rows. The exception is a damaged write-ahead log, whose later commits SQLite drops
//! silently. The lock file reveals that.

mod copy;
mod repair;

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
};

use rusqlite::{Connection, OpenFlags};

use self::copy::copy_table;
use crate::{
    Error, Result,
    schema::{self, MIGRATIONS},
    sql::{Access, Database, Sqlite, attempt_count, create_and_lock, free_bytes, values},
};

/// Selects the tables to copy. The others are derived, or describe the old file and its proxy.
const TABLES: &str = "SELECT name FROM sqlite_schema WHERE type = 'table'
    AND name NOT IN ('tollgate_migrations', 'tollgate_proxies', 'tollgate_identity', 'tollgate_teams')";

/// The room for SQLite's journal and index files, beside the second copy.
const SPARE_BYTES: u64 = 1 << 20;

/// What [`salvage`] has done.
#[derive(Debug, Default)]
pub struct Salvage {
    /// The calls in the new file, in all states.
    pub saved_calls: u64,
    /// The saved calls that are unfinished, but whose request or queue is lost. They end as dead letters.
    pub damaged_calls: u64,
    /// The calls that the queues have counted, but that could not be read.
    pub lost_calls: u64,
    /// The attempts to send a call that the file no longer knows. Their calls may be waiting again.
    pub lost_attempts: u64,
    /// The tables of which a part could not be read.
    pub damaged_tables: Vec<String>,
    /// Where the old file is kept.
    pub original: PathBuf,
}

/// Replaces the file of a stopped proxy. The replacement is atomic, and the last step. This function blocks.
pub fn salvage(file: &Path) -> Result<Salvage> {
    let file = file.canonicalize().map_err(Error::of_file)?;
    let lock = create_and_lock(&file)?;
    let original = with_suffix(&file, ".damaged");
    if original.exists() {
        return Err(Error::Misconfigured(format!("move {} away first", original.display())));
    }
    let workspace = with_suffix(&file, ".salvage");
    if workspace.exists() {
        fs::remove_dir_all(&workspace).map_err(Error::of_file)?;
    }
    let rebuilt = workspace.join("calls.db");
    let result = rebuild(&file, &rebuilt, attempt_count(&lock)?).and_then(|salvage| {
        replace(&file, &rebuilt, &original).map_err(Error::of_file)?;
        Ok(Salvage { original, ..salvage })
    });
    // The next run removes any leftovers.
    let _ = fs::remove_dir_all(&workspace);
    result.map_err(|error| with_lack_of_room(error, &file))
}

/// Says that the disk is full, if it has no room for a second copy. SQLite reports a full disk as various
/// other errors.
fn with_lack_of_room(error: Error, file: &Path) -> Error {
    let length = |file: &Path| fs::metadata(file).map_or(0, |metadata| metadata.len());
    let needed = length(file) + length(&with_suffix(file, "-wal")) + SPARE_BYTES;
    if free_bytes(file) >= needed {
        return error;
    }
    let mebibytes = needed.div_ceil(1 << 20);
    Error::Unavailable(format!(
        "the disk is full; make room for a second copy ({mebibytes} MiB), and run the command again"
    ))
}

fn rebuild(file: &Path, rebuilt: &Path, begun_attempts: i64) -> Result<Salvage> {
    let source = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    // `writable_schema` lets SQLite read a file whose end is missing.
    source.execute_batch("PRAGMA writable_schema = ON; PRAGMA cell_size_check = ON; BEGIN")?;
    let select = "SELECT last_seq, (SELECT MAX(version) FROM tollgate_migrations) FROM tollgate_store";
    let (last_seq, version) =
        source.query_row(select, [], |row| <(i64, i64)>::try_from(row)).map_err(|error| {
            Error::Misconfigured(format!(
                "the store's description cannot be read ({error}); restore a backup"
            ))
        })?;
    let Some(migrations) = MIGRATIONS.get(..version as usize) else {
        return Err(Error::Misconfigured("a newer version has written it; upgrade Tollgate".to_owned()));
    };

    let mut target = Sqlite::open(rebuilt, Access::Write)?;
    // A write-ahead log would need the room of the whole file once more.
    target.define("PRAGMA journal_mode = DELETE")?;
    target.begin()?;
    schema::migrate(&mut target, migrations)?;
    let mut damaged_tables = Vec::new();
    for row in target.query(TABLES, values![])? {
        let table = row.text("name")?;
        let is_keyed_by_call =
            ["tollgate_calls", "tollgate_requests", "tollgate_results"].contains(&table.as_str());
        let ids = if is_keyed_by_call { 1..=last_seq } else { i64::MIN..=i64::MAX };
        let is_complete = copy_table(&source, target.connection(), &table, ids)?;
        if !is_complete {
            damaged_tables.push(table);
        }
    }
    schema::migrate(&mut target, &MIGRATIONS)?;
    let counts = repair::repair(&mut target)?;
    let attempts = target.query_one("SELECT attempts FROM tollgate_store", values![])?.integer("attempts")?;
    let lost_attempts = u64::try_from(begun_attempts - attempts).unwrap_or(0);
    target.commit()?;
    Ok(Salvage { damaged_tables, lost_attempts, ..counts })
}

fn replace(file: &Path, rebuilt: &Path, original: &Path) -> io::Result<()> {
    // Closing the last connection merges and deletes the write-ahead log. SQLite would apply a remaining log
    // to the new file.
    if with_suffix(file, "-wal").exists() {
        return Err(io::Error::other(
            "its write-ahead log is in use or cannot be merged; copy the store's directory to a healthy disk, and salvage it there",
        ));
    }
    // The operator may be root, and the proxy is not.
    let owner = fs::metadata(file)?;
    if fs::metadata(rebuilt)?.uid() != owner.uid() {
        for path in [rebuilt, &with_suffix(file, ".lock")] {
            chown(path, Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    fs::hard_link(file, original)?;
    fs::rename(rebuilt, file)?;
    File::open(file.parent().unwrap_or(file))?.sync_all()
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
