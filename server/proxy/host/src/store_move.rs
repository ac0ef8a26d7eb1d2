//! Moves the store and the OAuth grants of a stopped proxy to PostgreSQL.
//!
//! With SQLite, grants are files in
//! the proxy's state directory, so they are moved in a separate step.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use tollgate_deferred::StoredGrants;
use tollgate_definitions::text::expand_home;
use tollgate_proxy::tenants::GrantFile;
use tollgate_store::{Bounds, Key, Location, Relocation, Settings, Store, relocate};

use crate::{
    settings::default_state_dir,
    store::{default_key_file, read_key},
};

/// The default of `--keep-dead-letters`. The move needs it because it opens the new store, which turns the
/// writes that were in flight into dead letters.
const KEEP_DEAD_LETTERS: Duration = Duration::from_secs(30 * 86_400);

/// The arguments of `tollgate store move`.
#[derive(Debug, clap::Args)]
pub struct StoreMove {
    /// The SQLite file. For `tollgate up`, it is calls/calls.db in --data-dir.
    file: PathBuf,

    /// A database without a store: postgres://USER@HOST/DATABASE. The password can be in PGPASSWORD or
    /// ~/.pgpass.
    url: String,

    /// The file with the store's key, which stays the same [default: FILE.key].
    #[arg(long, env = "TOLLGATE_PROXY_STORE_KEY_FILE", value_name = "FILE")]
    store_key_file: Option<PathBuf>,

    /// The proxy's --state-dir, which has its OAuth grants.
    #[arg(long, env = "TOLLGATE_PROXY_STATE_DIR", value_name = "DIR")]
    state_dir: Option<PathBuf>,

    /// If other proxies share --state-dir, move only the grants of this upstream's resource. Repeat for each.
    #[arg(long = "resource", value_name = "NAME")]
    resources: Vec<String>,

    /// Move the file even if it is a copy, as from a backup or another machine. Its calls then wait for
    /// `tollgate calls resume`.
    #[arg(long)]
    accept_copy: bool,
}

/// The result of a move.
pub struct MovedStore {
    /// What has happened to the calls.
    pub relocation: Relocation,
    /// The number of grants that this run has moved.
    pub grants: usize,
    /// The new store.
    pub location: Location,
    /// The key file that its proxies need.
    pub key_file: PathBuf,
}

impl StoreMove {
    /// Moves the store, and then the grants. A repeated run does only what is left. An error is a message for
    /// the operator.
    pub async fn run(&self) -> Result<MovedStore, String> {
        let Location::Postgres(url) = self.url.parse().map_err(|problem| format!("URL: {problem}"))? else {
            return Err("URL: must be postgres://USER@HOST/DATABASE, and come after the file".to_owned());
        };
        let location = Location::Postgres(url);
        let file = expand_home(&self.file);
        if !file.is_file() {
            return Err("FILE: must be the store's SQLite file, such as calls.db, and must exist".to_owned());
        }
        let key_file = self.store_key_file.as_ref().map_or_else(|| default_key_file(&file), expand_home);
        let key = read_key("--store-key-file", &key_file)?;
        let grants = self.find_grants().await?;

        let relocation =
            move_rows(Location::Sqlite(file), location.clone(), key.clone(), self.accept_copy).await?;
        if !grants.is_empty() {
            move_grants(&grants, location.clone(), key).await.map_err(|problem| {
                format!("the calls have moved, but not all grants: {problem}; repeat the command")
            })?;
        }
        Ok(MovedStore { relocation, grants: grants.len(), location, key_file })
    }

    async fn find_grants(&self) -> Result<Vec<GrantFile>, String> {
        let Some(state_dir) = &self.state_dir else {
            ensure_no_grants_in_default_state_dir().await?;
            return Ok(Vec::new());
        };
        let state_dir = expand_home(state_dir);
        // Reject a mistyped path. No grants would move, and the new proxies would use the originally
        // configured refresh tokens, which the vendor may have replaced since.
        if !state_dir.is_dir() {
            return Err(format!(
                "--state-dir: {} is not a directory; name the proxy's state directory, or an empty one if it has no OAuth grants",
                state_dir.display()
            ));
        }
        let mut grants =
            GrantFile::read_all(&state_dir).await.map_err(|problem| format!("--state-dir: {problem}"))?;
        if !self.resources.is_empty() {
            grants.retain(|grant| self.resources.contains(&grant.resource));
        }
        Ok(grants)
    }
}

/// Fails if the default state directory has grants. All proxies of a user share it, so only the operator
/// knows whose they are.
async fn ensure_no_grants_in_default_state_dir() -> Result<(), String> {
    let state_dir = default_state_dir();
    let grants = GrantFile::read_all(&state_dir).await?;
    if grants.is_empty() {
        return Ok(());
    }
    let resources: BTreeSet<_> = grants.iter().map(|grant| grant.resource.as_str()).collect();
    Err(format!(
        "--state-dir is required, because {} has OAuth grants ({}); name that directory to move them, \
         or an empty one if they belong to another proxy",
        state_dir.display(),
        Vec::from_iter(resources).join(", ")
    ))
}

async fn move_rows(from: Location, to: Location, key: Key, accepts_copy: bool) -> Result<Relocation, String> {
    let moving = tokio::task::spawn_blocking(move || {
        relocate(&from, &to, &key, accepts_copy)
            .map_err(|error| format!("cannot move {from} to {to}: {error}"))
    });
    moving.await.map_err(|error| error.to_string())?
}

/// Moves the grant files into the new store. It registers there like a proxy, so that it can lock grants
/// against running proxies.
async fn move_grants(grants: &[GrantFile], location: Location, key: Key) -> Result<(), String> {
    // The move accepts no calls, so it needs no room for any.
    let no_calls = Bounds { calls: 0, bytes: 0 };
    let settings = Settings {
        location,
        key,
        new_key_file: None,
        old_key: None,
        proxy_name: "tollgate store move".to_owned(),
        total: no_calls,
        team: no_calls,
        keep_results: KEEP_DEAD_LETTERS,
        keep_dead_letters: KEEP_DEAD_LETTERS,
        starts_paused: false,
    };
    let store = Store::open(settings).await.map_err(|error| error.to_string())?;
    let table = StoredGrants(store.clone());
    for grant in grants {
        if let Err(move_error) = grant.move_to(&table).await {
            // If the database has failed, its own error says more.
            let database_error = store.problem();
            return Err(database_error.map_or(move_error.to_string(), |error| error.to_string()));
        }
    }
    store.leave().await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn moving_the_store_fails_if_the_state_directory_does_not_exist() {
        let arguments = StoreMove {
            file: PathBuf::new(),
            url: String::new(),
            store_key_file: None,
            state_dir: Some("no-such-directory".into()),
            resources: Vec::new(),
            accept_copy: false,
        };
        assert!(arguments.find_grants().await.is_err_and(|problem| problem.contains("is not a directory")));
    }
}
