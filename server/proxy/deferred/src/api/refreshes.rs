//! Reports and ends a hold on OAuth token refreshes.
//!
//! A store holds refreshes if it may be a copy, because the original store may have used the same refresh
//! tokens or may still need them.

use tollgate_proxy::{ProxyError, Upstreams, tenants::has_refresh_tokens};
use tracing::info;

use super::viewer::Viewer;
use crate::{Deferred, store_error};

/// A warning for the operator, if refreshes are held and any upstream of this proxy uses refresh tokens.
pub fn warning(deferred: &Deferred, upstreams: &Upstreams) -> Option<String> {
    let warning = deferred.store.refresh_hold().warning()?;
    has_refresh_tokens(upstreams).then(|| warning.to_owned())
}

/// Ends the hold, and returns whether refreshes were held. The caller must have authorised
/// `Action::ResumeRefreshes`.
pub async fn resume(deferred: &Deferred, viewer: &Viewer) -> Result<bool, ProxyError> {
    let was_held = deferred.store.resume_refreshes().await.map_err(store_error)?;
    if was_held {
        info!(by = viewer.name(), "resumed the refreshes of OAuth grants");
    }
    Ok(was_held)
}
