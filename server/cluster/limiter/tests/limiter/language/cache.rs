//! Supports the golden script commands `write` and `cache`, which test how the cluster invalidates the
//! response caches of proxies.

use std::error::Error;

use goldenscript::ArgumentConsumer;
use tollgate_limiter::{CacheStatus, CoalesceKey, WriteReport};

use super::parse::{duration, optional_arg, optional_arg_with, resource_name};

/// Parses a command such as `write acme "http/42/" id=1 for=60s`. It reports a call that changes the vendor's
/// data, may be in flight for 60 s, and invalidates cached responses whose keys start with `http/42/`.
pub fn write_report(args: &mut ArgumentConsumer) -> Result<WriteReport, Box<dyn Error>> {
    let resource = resource_name(args)?;
    let mut prefixes = Vec::new();
    while let Some(prefix) = args.next_pos() {
        prefixes.push(CoalesceKey::new(prefix)?);
    }
    let write_id = optional_arg(args, "id")?.unwrap_or(0);
    let in_flight_for = optional_arg_with(args, "for", duration)?.unwrap_or_default();
    Ok(WriteReport { resource, prefixes, write_id, in_flight_for, team: None })
}

/// Formats the result of the `cache` command. A watch is a proxy's declaration that it caches a resource, and
/// must be renewed.
pub fn show(status: CacheStatus) -> String {
    let Some(validity) = status.validity else { return "not watched".into() };
    let suspended = if validity.usable_in.is_zero() {
        String::new()
    } else {
        format!(", usable in {}", validity.usable_in)
    };
    let due = if status.needs_watch { ", watch is due" } else { "" };
    format!("versions {} to {} are valid{suspended}{due}", validity.oldest_valid_version, validity.version)
}
