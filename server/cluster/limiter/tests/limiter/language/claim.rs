//! Parses the golden script command `claim`. A proxy claims an OAuth refresh token so that no other proxy
//! uses it at the same time.

use std::error::Error;

use goldenscript::ArgumentConsumer;
use tollgate_limiter::RefreshClaim;

use super::parse::{duration, optional_arg, optional_arg_with, resource_name};

/// Parses a command such as `claim crm grant=1 version=0 by=a for=70s`: proxy `a` claims the first refresh
/// token (version 0) of OAuth grant 1 for 70 s.
pub fn refresh_claim(args: &mut ArgumentConsumer) -> Result<RefreshClaim, Box<dyn Error>> {
    Ok(RefreshClaim {
        resource: resource_name(args)?,
        grant: optional_arg(args, "grant")?.unwrap_or(1),
        version: optional_arg(args, "version")?.unwrap_or(0),
        proxy: optional_arg(args, "by")?.unwrap_or_default(),
        lasts: optional_arg_with(args, "for", duration)?.unwrap_or_default(),
        team: None,
    })
}
