//! The embedded database: one file in WAL mode, synced at each commit.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use bytes::Bytes;
use rusqlite::{
    Connection, ErrorCode, OpenFlags, ToSql, params_from_iter,
    types::{Assign, ValueRef},
};

use super::{
    Access, Database, Row, Value,
    row::{Cell, Columns},
};
use crate::{Error, Millis, Result, wall_time};

/// An SQLite store accepts no call if its disk has less free space. The rest is for responses, and for a node
/// on the same disk.
pub(crate) const FREE_BYTES_MIN: u64 = 256 << 20;

/// The database, its write-ahead log and that log's index, the lock and the key.
const FILES_OF_A_STORE: u64 = 5;

/// `secure_delete` overwrites erased calls. Checkpoints are rare, because each costs two more syncs.
const WRITER_SETTINGS: &str = "
    PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;
    PRAGMA secure_delete = ON; PRAGMA cache_size = -32768; PRAGMA wal_autocheckpoint = 4000; PRAGMA journal_size_limit = 33554432";

pub(crate) struct Sqlite {
    connection: Connection,
    /// The column names of each query that has run. Most queries return one row, and would otherwise copy the
    /// names for it.
    columns_by_query: BTreeMap<&'static str, Columns>,
    file: PathBuf,
    /// The lock file, which only the writer has. It also stores how many attempts to send a call have begun.
    /// If the database has a lower count, it was replaced with an older copy.
    lock_file: Option<File>,
}

impl Sqlite {
    pub fn open(file: &Path, access: Access) -> Result<Sqlite> {
        let lock_file = match access {
            Access::Write => Some(create_and_lock(file)?),
            Access::Read => None,
        };
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let connection = Connection::open_with_flags(file, flags)?;
        connection.set_prepared_statement_cache_capacity(64);
        let is_writer = lock_file.is_some();
        connection.execute_batch(if is_writer { WRITER_SETTINGS } else { "PRAGMA query_only = ON" })?;
        Ok(Sqlite { connection, columns_by_query: BTreeMap::new(), file: file.to_owned(), lock_file })
    }

    /// The last number that [`write_attempt_count`](Sqlite::write_attempt_count) has written.
    pub fn read_attempt_count(&self) -> Result<i64> {
        self.lock_file.as_ref().map_or(Ok(0), attempt_count)
    }

    /// Writes the committed number of attempts to the lock file. This needs no sync: after a power failure
    /// the number can only be too low, which causes no false alarm.
    pub fn write_attempt_count(&self, attempts: i64) -> Result<()> {
        let Some(lock) = &self.lock_file else { return Ok(()) };
        lock.write_all_at(&attempts.to_le_bytes(), 0).map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// Reads a whole table, one row at a time. Each value has the type that its column declares.
    pub fn for_each_row(&self, table: &str, mut visit: impl FnMut(Vec<Value>) -> Result<()>) -> Result<()> {
        // Build a list of columns such as `id,CAST(tokens AS BLOB)`. The cast is needed because SQLite stores
        // the default of a BYTEA column as text.
        let select_columns =
            "SELECT group_concat(iif(type = 'BYTEA', format('CAST(%s AS BLOB)', name), name) ORDER BY cid) AS list
            FROM pragma_table_info(?1)";
        let columns: String = self.connection.query_row(select_columns, [table], |row| row.get("list"))?;
        let mut statement = self.connection.prepare(&format!("SELECT {columns} FROM {table}"))?;
        let column_count = statement.column_count();
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let mut values = Vec::with_capacity(column_count);
            for column in 0..column_count {
                values.push(to_store_value(row.get_ref(column)?).ok_or(Error::Damaged)?);
            }
            visit(values)?;
        }
        Ok(())
    }

    /// The free bytes on the database's disk.
    pub fn free_bytes(&self) -> u64 {
        free_bytes(&self.file)
    }

    /// The connection, for statements that are built at run time.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns free pages to the file system.
    pub fn shrink(&self) -> Result<()> {
        Ok(self.connection.pragma_query(None, "incremental_vacuum", |_| Ok(()))?)
    }
}

impl Database for Sqlite {
    fn begin(&mut self) -> Result<Millis> {
        self.execute("BEGIN IMMEDIATE", Vec::new())?;
        // The result is the time on the database's clock, which for SQLite is this machine's clock.
        Ok(wall_time())
    }

    fn commit(&mut self) -> Result<()> {
        self.execute("COMMIT", Vec::new())
    }

    fn execute(&mut self, sql: &'static str, values: Vec<Value>) -> Result<()> {
        self.connection.prepare_cached(&with_sqlite_parameters(sql))?.execute(params_from_iter(values))?;
        Ok(())
    }

    fn query_each(&mut self, sql: &'static str, runs: Vec<Vec<Value>>) -> Result<Vec<Vec<Row>>> {
        let mut statement = self.connection.prepare_cached(&with_sqlite_parameters(sql))?;
        let columns = match self.columns_by_query.entry(sql) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Columns::new(statement.column_names())?),
        };
        let mut results = Vec::with_capacity(runs.len());
        for values in runs {
            let rows = statement.query_map(params_from_iter(values), |row| read_row(row, columns))?;
            results.push(rows.collect::<rusqlite::Result<_>>()?);
        }
        Ok(results)
    }

    /// Changes the schema. It is shared with PostgreSQL, so it has the placeholder `SERIAL_KEY` for an
    /// integer primary key.
    fn define(&mut self, sql: &str) -> Result<()> {
        Ok(self.connection.execute_batch(&sql.replace("SERIAL_KEY", "INTEGER PRIMARY KEY"))?)
    }

    fn has_table(&mut self, name: &str) -> Result<bool> {
        let select = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = $1";
        Ok(!self.query(select, vec![name.into()])?.is_empty())
    }

    /// Identifies the file by its inode number and its creation time, because file systems reuse inode
    /// numbers.
    fn identity(&mut self) -> Result<String> {
        let file = fs::metadata(&self.file).map_err(|error| Error::Unavailable(error.to_string()))?;

        // Some file systems keep no time of creation.
        let created = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(format!("{} {}", file.ino(), created.unwrap_or_default().as_micros()))
    }

    fn as_sqlite(&mut self) -> Option<&mut Sqlite> {
        Some(self)
    }
}

/// Whether the disk of this file, which need not exist, has too little room for a store. SQLite's error does
/// not say that: it can also be "disk I/O error" or "unable to open database file".
pub(super) fn is_disk_full(file: &Path) -> bool {
    let mut places = file.ancestors().chain([Path::new(".")]);
    places.find_map(|place| rustix::fs::statvfs(place).ok()).is_some_and(|disk| {
        // Some file systems do not count inodes.
        let lacks_inodes = disk.f_files > 0 && disk.f_favail < FILES_OF_A_STORE;
        lacks_inodes || disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN
    })
}

/// Creates the database file, which only its owner may read, and takes the lock that keeps other proxies out.
pub(crate) fn create_and_lock(file: &Path) -> Result<File> {
    let lock = create_files(file).map_err(Error::of_file)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(Error::Misconfigured(
            "another proxy uses this file; give each proxy its own, or let them share PostgreSQL".to_owned(),
        )),
        Err(TryLockError::Error(error)) => {
            Err(Error::Misconfigured(format!("cannot lock the file: {error}")))
        }
    }
}

/// The free bytes on a file's disk. `u64::MAX` if the file system does not report them.
pub(crate) fn free_bytes(file: &Path) -> u64 {
    rustix::fs::statvfs(file).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The number of attempts that a lock file has recorded.
pub(crate) fn attempt_count(lock: &File) -> Result<i64> {
    let mut number = [0; 8];
    match lock.read_exact_at(&mut number, 0) {
        Ok(()) => Ok(i64::from_le_bytes(number)),
        // The file is empty until the first attempt.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
        Err(error) => Err(Error::Unavailable(format!("cannot read the lock file: {error}"))),
    }
}

/// Creates the database file if it is missing, and opens its lock file.
fn create_files(file: &Path) -> io::Result<File> {
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    if file.is_dir() {
        return Err(io::Error::other("it is a directory; name a file in it, such as calls.db"));
    }
    // Open the file only if it is new. Closing a descriptor of an existing database would release SQLite's
    // locks on it.
    if !file.exists() {
        open_private(file)?;
        // Sync the directory, so that the new file survives a power failure.
        File::open(directory)?.sync_all()?;
    }

    let mut lock_name = file.canonicalize()?.into_os_string();
    lock_name.push(".lock");
    open_private(Path::new(&lock_name))
}

fn open_private(file: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(file)
}

/// Turns parameters such as `$1` into SQLite's `?1`, and the names of states into numbers.
fn with_sqlite_parameters(sql: &str) -> String {
    super::state_names::expand(sql).replace('$', "?")
}

fn read_row(row: &rusqlite::Row<'_>, columns: &Columns) -> rusqlite::Result<Row> {
    let count = row.as_ref().column_count();
    let mut cells = Vec::with_capacity(count);
    for index in 0..count {
        cells.push(match row.get_ref(index)? {
            ValueRef::Null => Cell::Null,
            value => to_store_value(value).map_or(Cell::Unsupported, Cell::Value),
        });
    }
    Ok(Row::new(columns, cells))
}

fn to_store_value(value: ValueRef<'_>) -> Option<Value> {
    match value {
        ValueRef::Integer(integer) => Some(Value::Integer(integer)),
        ValueRef::Text(text) => Some(Value::Text(String::from_utf8_lossy(text).into_owned())),
        ValueRef::Blob(bytes) => Some(Value::Bytes(Bytes::copy_from_slice(bytes))),
        ValueRef::Null | ValueRef::Real(_) => None,
    }
}

impl ToSql for Value {
    fn to_sql(&self, parameter: Assign) -> rusqlite::Result<()> {
        match self {
            Value::Integer(integer) => integer.to_sql(parameter),
            Value::Text(text) => text.to_sql(parameter),
            Value::Bytes(bytes) => ValueRef::Blob(bytes).to_sql(parameter),
        }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Error {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => Error::Corrupt(error.to_string()),
            _ => Error::Unavailable(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_lock_file_is_an_error_but_an_empty_lock_file_is_valid() {
        let directory = tempfile::tempdir().unwrap();
        let mut sqlite = Sqlite::open(&directory.path().join("calls.db"), Access::Write).unwrap();
        assert_eq!(sqlite.read_attempt_count(), Ok(0));

        sqlite.lock_file = Some(File::create(directory.path().join("write-only")).unwrap());
        assert!(sqlite.read_attempt_count().is_err());
    }
}
