//! Selects the headers of a vendor's response that are reported to the cluster.
//!
//! A header is reported if its name suggests a rate limit, as `X-RateLimit-Reset` does, or if the cluster has
//! requested it.

use http::HeaderMap;
use parking_lot::RwLock;

/// Substrings that identify rate limit headers, such as `X-RateLimit-Reset`, `Sforce-Limit-Info` and
/// `x-minute-requests-left`. A false match is harmless, because the server ignores headers that it does not
/// know.
const LIMIT_KEYWORDS: [&str; 9] =
    ["retry-after", "limit", "requests-left", "quota", "usage", "remaining", "reset", "cost", "credit"];

/// The names of additional headers to report. The cluster lists them in its grants if a preset reads them.
/// The list is global, because `Answer::of` has no access to a client.
pub(super) static REQUESTED_HEADERS: RwLock<Vec<String>> = RwLock::new(Vec::new());
const REQUESTED_HEADERS_MAX: usize = 64;

/// Headers that are never reported, whatever a grant asks for.
const SECRET_HEADERS: [&str; 3] = ["authorization", "cookie", "set-cookie"];

/// Headers that give the vendor's current time. They are reported because the vendor's clock may be wrong: a
/// reset time in another header must be compared with the vendor's time, not ours.
const CLOCK_HEADERS: [&str; 2] = ["date", "age"];

/// Adds header names from a grant to the global `REQUESTED_HEADERS` list, so that `Answer::of` keeps these
/// headers from now on.
pub(crate) fn remember_requested_headers(names: &[String]) {
    for name in names.iter().filter(|name| !SECRET_HEADERS.contains(&name.as_str())) {
        let should_add =
            |requested: &[String]| requested.len() < REQUESTED_HEADERS_MAX && !requested.contains(name);
        // Most grants name known headers, and need only the read lock.
        if should_add(&REQUESTED_HEADERS.read()) {
            let mut requested = REQUESTED_HEADERS.write();
            if should_add(&requested) {
                requested.push(name.clone());
            }
        }
    }
}

/// Returns the names and values of the headers to report, the most important first.
pub(super) fn select_headers<'a>(headers: &'a HeaderMap, requested: &[String]) -> Vec<(&'a str, &'a str)> {
    let is_requested = |name: &str| requested.iter().any(|known| known == name);

    // A value that is not text cannot state a limit, so it is skipped.
    let mut relevant = Vec::new();
    for (name, value) in headers {
        let name = name.as_str();
        if (has_limit_keyword(name) || is_requested(name))
            && let Ok(value) = value.to_str()
        {
            relevant.push((name, value));
        }
    }
    if !relevant.is_empty() {
        for name in CLOCK_HEADERS {
            if let Some(value) = headers.get(name)
                && let Ok(value) = value.to_str()
            {
                relevant.push((name, value));
            }
        }
    }

    // Sort by importance, because the size limits drop the last headers: first `Retry-After`, then `Date` and
    // `Age`, then the requested headers. `false` sorts before `true`.
    relevant.sort_by_key(|(name, _)| {
        (!name.starts_with("retry-after"), !CLOCK_HEADERS.contains(name), !is_requested(name))
    });
    relevant
}

/// Whether a header's name contains one of the [`LIMIT_KEYWORDS`]. For such short texts, `str::contains` is
/// slower.
fn has_limit_keyword(name: &str) -> bool {
    (0..name.len()).any(|start| {
        LIMIT_KEYWORDS.iter().any(|keyword| name.as_bytes()[start..].starts_with(keyword.as_bytes()))
    })
}
