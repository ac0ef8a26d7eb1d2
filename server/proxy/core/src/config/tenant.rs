//! A tenant of a template, and the secrets with which it was connected at run time.
//!
//! A tenant's secrets come from files, unless it was connected.

use std::{collections::BTreeMap, time::SystemTime};

use serde::{Deserialize, Serialize};
use tollgate_net::secret::{Hidden, SecretSource};

/// A tenant. Until it is first connected or removed, all fields but `name` have their defaults.
#[derive(Clone, Default)]
pub struct Tenant {
    /// Its segment of a call's path. Empty for the stand-in tenant of an upstream whose calls all share their
    /// credentials.
    pub name: String,
    /// A number that grows with each change, such as connecting or removing the tenant.
    pub version: u64,
    /// The `version` at which the tenant was last removed, or 0. A name can be reused, so data that was saved
    /// with a lower `removed_at` belongs to a former customer.
    pub removed_at: u64,
    /// What the last change has stored.
    pub secrets: TenantSecrets,
}

/// The part of a tenant that the store encrypts.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TenantSecrets {
    /// The secrets of a connected tenant, by field. They take the place of its files.
    pub by_field: BTreeMap<String, String>,
    /// Hashes of the secrets that a removed tenant still had in files. The proxy no longer uses those files.
    pub former: Vec<String>,
    /// If the tenant was removed while its files were missing, the time of the removal. The proxy does not
    /// use older files.
    pub files_after: Option<SystemTime>,
    /// Whether the store has lost the tenant's last change, so that nobody knows which customer the tenant
    /// is.
    pub is_lost: bool,
}

impl Tenant {
    /// Whether the tenant has its secrets in the store.
    pub fn is_connected(&self) -> bool {
        !self.secrets.by_field.is_empty()
    }

    /// Where this tenant has the secret of a field such as `refresh_token`. A stored secret applies if the
    /// field is configured per tenant. Otherwise the `configured` source applies, with the tenant's name
    /// filled in.
    pub(crate) fn source(&self, field: &str, configured: &SecretSource) -> SecretSource {
        match self.secrets.by_field.get(field) {
            Some(secret) if configured.needs_secret_per_tenant() => {
                SecretSource::Given(field.to_owned(), Hidden(secret.clone()))
            }
            _ => configured.of(&self.name),
        }
    }
}
