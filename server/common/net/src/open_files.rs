//! The process's limit of open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit to try if the system refuses its hard limit, as macOS can with an infinite one.
const FALLBACK_LIMIT: u64 = 10_240;

/// The limit that applies now, if there is one.
pub fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the limit as far as the system allows, and returns the new limit.
pub fn raise_limit() -> Option<u64> {
    let inherited = getrlimit(Resource::Nofile);
    let fallback = FALLBACK_LIMIT.max(inherited.current?);
    let set_limit = |current| setrlimit(Resource::Nofile, Rlimit { current, ..inherited });
    if let Err(error) = set_limit(inherited.maximum).or_else(|_| set_limit(Some(fallback))) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    limit()
}
