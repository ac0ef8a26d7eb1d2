//! Decides whether a tenant has secrets that the proxy may use.

use ring::digest::{SHA256, digest};
use tollgate_net::secret::Secret;

use crate::{
    config::{Tenant, UpstreamConfig},
    parts::hex,
};

/// Whether the tenant lacks usable secrets.
///
/// Removing a tenant does not delete its secret files, and a new customer may get the same name. So a removal
/// records the files' hashes, or else its own time. Files that are unchanged since then count as missing.
pub fn lacks_secrets(config: &UpstreamConfig, tenant: &Tenant) -> bool {
    let secrets = &tenant.secrets;
    for (field, source) in config.per_tenant_secrets() {
        let source = tenant.source(&field, source);
        // If the store has lost the last change of the tenant, the secrets may belong to another customer.
        if secrets.is_lost || source.is_missing() {
            return true;
        }
        let predates_removal = secrets.files_after.is_some_and(|removed_at| source.is_older_than(removed_at));
        if predates_removal {
            return true;
        }
    }
    are_files_unchanged_since_removal(config, tenant)
}

fn are_files_unchanged_since_removal(config: &UpstreamConfig, tenant: &Tenant) -> bool {
    let hashes_at_removal = &tenant.secrets.former;
    if hashes_at_removal.is_empty() {
        return false;
    }
    let hashes = hashes_of_files(config, &tenant.name);
    hashes.is_some_and(|hashes| hashes.iter().all(|hash| hashes_at_removal.contains(hash)))
}

/// A hash of each of the tenant's own files. `None` if it has none, or if one cannot be read.
pub fn hashes_of_files(config: &UpstreamConfig, tenant: &str) -> Option<Vec<String>> {
    let mut hashes = Vec::new();
    for (_, source) in config.per_tenant_secrets() {
        let secret = Secret::open_as(&source.of(tenant), |text| Ok(text.trim().to_owned())).ok()?;
        hashes.push(hex(digest(&SHA256, secret.current().as_bytes()).as_ref()));
    }
    if hashes.is_empty() { None } else { Some(hashes) }
}
