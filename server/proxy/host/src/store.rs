//! The flags for deferred calls, and the opening of their store.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use clap::builder::TypedValueParser;
use tollgate_deferred::Callbacks;
use tollgate_definitions::{input, pause::Pause, size::Size, text};
use tollgate_runtime::{atomic_file::directory_of, ownership::ForeignFile};
use tollgate_store::{Bounds, Key, Location, NewKeyFile, Settings, Store};
use tollgate_vendors::route::Origin;

/// The flags for deferred calls.
#[derive(Debug, clap::Args)]
#[command(next_line_help = true)]
pub struct StoreFlags {
    /// Where to keep deferred calls and connected tenants: an SQLite file, postgres://USER@HOST/DATABASE, or
    /// `none` [default: none; for `up` and `dev`, a file in --data-dir].
    #[arg(long, env = "TOLLGATE_PROXY_STORE", hide_env_values = true, value_name = "FILE|URL", value_parser = ArgumentParser)]
    store: Option<StoreArgument>,

    /// A file with the key that encrypts the store: at least 32 random characters [default for SQLite:
    /// FILE.key, created at first].
    #[arg(long, env = "TOLLGATE_PROXY_STORE_KEY_FILE", value_name = "FILE")]
    store_key_file: Option<PathBuf>,

    /// A file with the key that --store-key-file replaces. The store changes to the new key once all its
    /// proxies have it.
    #[arg(long, env = "TOLLGATE_PROXY_STORE_OLD_KEY_FILE", value_name = "FILE")]
    store_old_key_file: Option<PathBuf>,

    /// The maximum number of deferred calls that wait.
    #[arg(long, env = "TOLLGATE_PROXY_STORE_MAX_CALLS", value_name = "COUNT", default_value_t = 10_000_000)]
    store_max_calls: u64,

    /// The maximum size of all stored requests and responses.
    #[arg(long, env = "TOLLGATE_PROXY_STORE_MAX_BYTES", value_name = "SIZE", default_value = "20GiB")]
    store_max_bytes: Size,

    /// The maximum number of one team's deferred calls that wait.
    #[arg(
        long,
        env = "TOLLGATE_PROXY_STORE_TEAM_MAX_CALLS",
        value_name = "COUNT",
        default_value_t = 2_000_000
    )]
    store_team_max_calls: u64,

    /// The maximum size of one team's stored requests and responses.
    #[arg(long, env = "TOLLGATE_PROXY_STORE_TEAM_MAX_BYTES", value_name = "SIZE", default_value = "8GiB")]
    store_team_max_bytes: Size,

    /// How long a deferred call is kept after it has succeeded or was cancelled.
    #[arg(long, env = "TOLLGATE_PROXY_KEEP_RESULTS", value_name = "DURATION", default_value = "24h")]
    keep_results: Pause,

    /// How long a dead letter is kept.
    #[arg(long, env = "TOLLGATE_PROXY_KEEP_DEAD_LETTERS", value_name = "DURATION", default_value = "30d")]
    keep_dead_letters: Pause,

    /// Pause the stored calls and hold all OAuth refreshes until `tollgate calls resume`. Use it for the
    /// first start on a copy of the store.
    #[arg(long, env = "TOLLGATE_PROXY_STORE_PAUSED", value_parser = clap::builder::BoolishValueParser::new())]
    store_paused: bool,

    /// A URL under which callers may ask for results with Tollgate-Callback. Repeat for each.
    #[arg(
        long = "callback-prefix",
        env = "TOLLGATE_PROXY_CALLBACK_PREFIXES",
        value_delimiter = ',',
        value_name = "URL"
    )]
    #[arg(requires = "callback_secret_file")]
    callback_prefixes: Vec<Origin>,

    /// A file with the secret that signs callbacks: `whsec_` and 24 to 64 bytes in base64.
    #[arg(long, env = "TOLLGATE_PROXY_CALLBACK_SECRET_FILE", value_name = "FILE")]
    callback_secret_file: Option<PathBuf>,
}

/// The parsed value of `--store`, where `Ok(None)` means no store. A parse error is kept here and reported
/// later, because clap's own error message would print the value, including any password.
#[derive(Clone, Debug)]
struct StoreArgument(Result<Option<Location>, String>);

#[derive(Clone)]
struct ArgumentParser;

impl TypedValueParser for ArgumentParser {
    type Value = StoreArgument;

    fn parse_ref(
        &self,
        _: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<StoreArgument, clap::Error> {
        let location = match value.to_str().map(str::trim) {
            None => Err("must be UTF-8".to_owned()),
            Some(text) if text.is_empty() || text.eq_ignore_ascii_case("none") => Ok(None),
            Some(text) => text.parse().map(Some),
        };
        Ok(StoreArgument(location))
    }
}

impl StoreFlags {
    /// The directory of the default store in a data directory.
    pub const DIRECTORY: &str = "calls";

    /// Keeps the calls in the data directory, unless `--store` says otherwise.
    pub fn default_to(&mut self, data_dir: &Path) {
        let file = data_dir.join(StoreFlags::DIRECTORY).join("calls.db");
        self.store.get_or_insert(StoreArgument(Ok(Some(Location::Sqlite(file)))));
    }

    /// Opens the store, if there is one. `proxy_name` is the proxy's host and port. An error is a message for
    /// the operator.
    pub(super) async fn open(&self, proxy_name: &str) -> Result<Option<(Store, Option<Callbacks>)>, String> {
        let Some(location) = self.location()? else {
            if self.callback_prefixes.is_empty() {
                return Ok(None);
            }
            return Err(
                "--callback-prefix: needs --store, because only deferred calls have callbacks".to_owned()
            );
        };
        let callbacks = self
            .callback_secret_file
            .as_ref()
            .map(|file| Callbacks::new(&self.callback_prefixes, text::expand_home(file)));
        let callbacks =
            callbacks.transpose().map_err(|problem| format!("--callback-secret-file: {problem}"))?;
        let explain = |problem: String| with_owner(problem, &location);
        let (key, new_key_file) = self.read_or_create_key(&location).map_err(explain)?;
        let settings = Settings {
            key,
            new_key_file,
            old_key: self
                .store_old_key_file
                .as_ref()
                .map(|file| read_key("--store-old-key-file", &text::expand_home(file)))
                .transpose()?,
            location: location.clone(),
            proxy_name: proxy_name.to_owned(),
            total: Bounds { calls: self.store_max_calls, bytes: self.store_max_bytes.0 },
            team: Bounds { calls: self.store_team_max_calls, bytes: self.store_team_max_bytes.0 },
            keep_results: self.keep_results.0,
            keep_dead_letters: self.keep_dead_letters.0,
            starts_paused: self.store_paused,
        };
        let store =
            Store::open(settings).await.map_err(|error| explain(format!("--store {location}: {error}")))?;
        Ok(Some((store, callbacks)))
    }

    pub(super) fn location(&self) -> Result<Option<Location>, String> {
        let Some(StoreArgument(parsed)) = self.store.clone() else { return Ok(None) };
        match parsed.map_err(|problem| format!("--store: {problem}"))? {
            Some(Location::Sqlite(file)) => Ok(Some(Location::Sqlite(text::expand_home(file)))),
            other => Ok(other),
        }
    }

    fn read_or_create_key(&self, location: &Location) -> Result<(Key, Option<NewKeyFile>), String> {
        let file = match (&self.store_key_file, location) {
            (Some(file), _) => text::expand_home(file),
            (None, Location::Sqlite(database)) => {
                let file = default_key_file(database);
                // Create a key only for a new database. For an existing database, a new key would hide that
                // the real key is missing.
                if !file.exists() && is_new_database(database) {
                    let secret = Key::new_secret();
                    return Ok((Key::from_secret(&secret)?, Some(NewKeyFile { path: file, secret })));
                }
                file
            }
            (None, Location::Postgres(_)) => {
                let example = "openssl rand -base64 32 > store.key";
                return Err(format!(
                    "--store-key-file is required with PostgreSQL; give all proxies the file from `{example}`"
                ));
            }
        };
        Ok((read_key("--store-key-file", &file)?, None))
    }
}

/// Adds the remedy to a `problem` if another user keeps this one from a file of an SQLite store.
fn with_owner(problem: String, location: &Location) -> String {
    let Location::Sqlite(database) = location else { return problem };
    let files = ["", ".key", ".lock", "-wal", "-shm"]
        .map(|suffix| PathBuf::from(format!("{}{suffix}", database.display())));
    let is_denied =
        |path: &&Path| File::open(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    let paths = files.iter().map(PathBuf::as_path).chain([directory_of(database)]);
    match paths.filter(is_denied).find_map(ForeignFile::at) {
        Some(foreign) => format!(
            "{problem}; {foreign}: if that user has run this proxy, run `chown {}` on the store's files and their directory",
            foreign.own_user
        ),
        None => problem,
    }
}

/// Whether the SQLite file is empty or cannot be found.
fn is_new_database(file: &Path) -> bool {
    fs::metadata(file).map_or(true, |metadata| metadata.len() == 0)
}

pub(crate) fn default_key_file(database: &Path) -> PathBuf {
    PathBuf::from(format!("{}.key", database.display()))
}

/// Reads a key file. An error names `flag` as the source of the path.
pub(crate) fn read_key(flag: &str, file: &Path) -> Result<Key, String> {
    let in_file = |problem: String| format!("{flag} {}: {problem}", file.display());
    let bytes = input::read_file(file).map_err(|error| in_file(error.to_string()))?;
    let secret =
        text::decode(bytes).map_err(|fault| in_file(format!("must be text, such as base64; {fault}")))?;
    Key::from_secret(secret.trim()).map_err(|problem| in_file(problem.to_owned()))
}
