//! Checks and applies the changes with which tenants are connected and removed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use http::StatusCode;
use tokio::time::Instant;
use tollgate_net::secret::{Hidden, Secret, SecretSource};

use crate::{
    config::{Tenant, TenantSecrets, check_tenant},
    credential::{Trigger, hashes_of_files, lacks_secrets, read_key},
    parts::{proxy_error::ProxyError, reason::Reason, wall_time},
    state::{context::Context, upstream::Upstream, upstreams::Upstreams},
};

/// The one field that a tenant may leave out.
pub const WEBHOOK_SECRET: &str = "webhook_secret";

/// How long the request that connects a tenant waits for its first access token.
const TEST_WITHIN: Duration = Duration::from_secs(10);

/// The tenant that a request names, and the upstreams of its template.
pub struct NamedTenant {
    /// The name of the tenant's resource, such as `hubspot/4711`.
    pub instance: String,
    /// Never empty. Several upstreams, at different paths, can serve one template.
    upstreams: Vec<Arc<Upstream>>,
}

impl NamedTenant {
    /// Finds the upstreams whose template matches `instance`. Fails if there is none, or if the tenant's name
    /// is not valid.
    pub fn find(upstreams: &Upstreams, instance: &str) -> Result<NamedTenant, ProxyError> {
        // A name without a slash matches no template.
        let (prefix, tenant) = instance.rsplit_once('/').unwrap_or_default();
        let template = format!("{prefix}/*");
        let upstreams = upstreams
            .iter()
            .filter(|upstream| upstream.selector.by_tenant && upstream.resource() == template);
        let upstreams: Vec<_> = upstreams.cloned().collect();
        if upstreams.is_empty() {
            let message = "no upstream has such a tenant; name a template's instance, such as hubspot/4711 for `hubspot/*`";
            return Err(ProxyError::new(StatusCode::NOT_FOUND, Reason::UnknownUpstream, message));
        }
        // Check that the name is valid, and that each upstream can build the vendor's address for it.
        for upstream in &upstreams {
            upstream
                .origin
                .of(check_tenant(tenant)?)
                .map_err(|rule| ProxyError::invalid(format!("the tenant {rule}")))?;
        }
        Ok(NamedTenant { instance: instance.to_owned(), upstreams })
    }

    /// Whether the tenant was removed, and has not been given a new credential since then.
    pub fn is_removed(&self) -> bool {
        let tenant = self.current();
        let was_ever_removed = tenant.removed_at > 0;
        was_ever_removed
            && !tenant.secrets.is_lost
            && self.upstreams.iter().all(|upstream| lacks_secrets(&upstream.config, &tenant))
    }

    /// Whether the store has lost the tenant's last change, as after a restore from a backup. That change may
    /// have been a removal.
    pub fn is_lost(&self) -> bool {
        self.current().secrets.is_lost
    }

    /// The latest version of the tenant, which is the same for all upstreams of the template.
    fn current(&self) -> Arc<Tenant> {
        self.upstreams[0].tenant(tenant_name_in(&self.instance))
    }

    /// Whether the upstream at the path `prefix` serves `resource` for this tenant. An empty prefix stands
    /// for any upstream.
    pub fn has(&self, prefix: &str, resource: &str) -> bool {
        self.upstreams.iter().any(|upstream| {
            let is_at_prefix = prefix.is_empty() || upstream.prefix == prefix;
            is_at_prefix && upstream.tenant_of(resource) == Some(tenant_name_in(&self.instance))
        })
    }

    /// Whether each of the tenant's LLM models has an instance of its own.
    pub fn has_models(&self) -> bool {
        self.upstreams.iter().any(|upstream| upstream.selector.by_model)
    }

    /// Validates the secrets in a request to connect the tenant, and trims them. An error names a field, but
    /// never a secret.
    pub fn secrets(&self, mut by_field: BTreeMap<String, String>) -> Result<TenantSecrets, ProxyError> {
        self.check_field_names(&by_field)?;

        // Check the form of each secret by opening it as a call would.
        for (field, secret) in &mut by_field {
            let source = SecretSource::Given(field.clone(), Hidden(secret.clone()));
            let read = if field.ends_with("private_key") {
                Secret::open_as(&source, read_key)
            } else {
                Secret::open(&source)
            };
            read.map_err(ProxyError::invalid)?;
            *secret = secret.trim().to_owned();
        }
        Ok(TenantSecrets { by_field, ..TenantSecrets::default() })
    }

    /// Fails if a field is unknown, or if a required field is missing.
    fn check_field_names(&self, by_field: &BTreeMap<String, String>) -> Result<(), ProxyError> {
        let expected_fields = self.secret_fields();
        let invalid = |problem: String| {
            ProxyError::invalid(format!(
                "{problem}; this tenant has the fields {}",
                expected_fields.join(", ")
            ))
        };
        if expected_fields.is_empty() {
            let example = "`connected = true` or `refresh_token_connected = true`";
            return Err(ProxyError::invalid(format!(
                "the upstream's tenants have no secrets; give its credential {example}"
            )));
        }
        if let Some(field) = by_field.keys().find(|field| !expected_fields.contains(field)) {
            // Quote the field only if it looks like a name, because the user may have pasted a secret in its
            // place.
            let is_name = field.len() <= 20
                && field.bytes().all(|byte| byte.is_ascii_alphabetic() || b"_.".contains(&byte));
            return Err(invalid(format!("{}: is not known", if is_name { field } else { "a field" })));
        }
        for field in &expected_fields {
            // The webhook secret is optional, but the request must contain at least one secret.
            let is_required = field != WEBHOOK_SECRET || by_field.is_empty();
            if is_required && !by_field.contains_key(field) {
                return Err(invalid(format!("{field}: is required")));
            }
        }
        Ok(())
    }

    /// The names of the secrets that each tenant of the template has.
    fn secret_fields(&self) -> Vec<String> {
        let mut fields = Vec::new();
        let mut has_webhook_secret = false;
        for upstream in &self.upstreams {
            fields.extend(upstream.config.per_tenant_secrets().map(|(field, _)| field));
            has_webhook_secret |=
                upstream.config.webhook_secret.as_ref().is_some_and(SecretSource::needs_secret_per_tenant);
        }
        if has_webhook_secret {
            fields.push(WEBHOOK_SECRET.to_owned());
        }
        fields
    }

    /// Builds the value that replaces the tenant's secrets when it is removed. The value identifies the
    /// tenant's current credential files by their hashes, so that the proxy ignores these files even if they
    /// stay on disk.
    pub fn removal(&self) -> TenantSecrets {
        let hashes = self
            .upstreams
            .iter()
            .flat_map(|upstream| hashes_of_files(&upstream.config, tenant_name_in(&self.instance)));
        let mut ignored_hashes: Vec<_> = hashes.flatten().collect();

        // If no file could be hashed, store the current time instead. The proxy then ignores all files that
        // are older.
        let files_after = ignored_hashes.is_empty().then(wall_time);
        // Keep ignoring the files from earlier removals too, whose hashes are in `former`.
        ignored_hashes.extend(self.current().secrets.former.clone());
        ignored_hashes.sort();
        ignored_hashes.dedup();
        TenantSecrets { former: ignored_hashes, files_after, ..TenantSecrets::default() }
    }

    /// Tests the tenant's credentials by getting their OAuth access tokens. Skips upstreams whose calls all
    /// share one credential.
    pub async fn test_credentials(&self) -> Result<(), String> {
        let deadline = Instant::now() + TEST_WITHIN;
        for upstream in &self.upstreams {
            let has_shared_credentials = upstream.credentials.is_some();
            if has_shared_credentials {
                continue;
            }
            let credentials = upstream.open_credentials(&self.current())?;
            credentials.refresh(Trigger::Request, deadline).await;
            if let Some(problem) = credentials.problem() {
                return Err(problem.message);
            }
        }
        Ok(())
    }
}

/// Updates the proxy's in-memory copy of a tenant. `version` numbers this change, and `removed_at` is the
/// version of the tenant's last removal, or 0 if it was never removed.
///
/// Calls that begin afterwards use the new secrets. After a removal, the waiting calls are not sent, and the
/// cached responses are erased.
pub async fn apply_change(
    context: &Context,
    instance: String,
    (version, removed_at): (u64, u64),
    secrets: TenantSecrets,
) {
    let name = tenant_name_in(&instance).to_owned();
    context.tenants.insert(instance.clone(), Tenant { name, version, removed_at, secrets });
    if removed_at > 0
        && let Some(disk) = context.disk.get()
    {
        disk.erase_tenant(instance, removed_at).await;
    }
}

/// Returns `4711` for `hubspot/4711`.
fn tenant_name_in(instance: &str) -> &str {
    instance.rsplit('/').next().unwrap_or_default()
}
