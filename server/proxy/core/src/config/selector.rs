//! What selects the instance of a template: the tenant in the call's path, the call's LLM model, or both.
//!
//! `Selector` is the configured rule, and `Selection` holds the values from one call.

use std::borrow::Cow;

use super::is_segment;
use crate::parts::proxy_error::ProxyError;

const TENANT_BYTES_MAX: usize = 100;

/// An upstream's setting `instance`. Neither part is set for an ordinary upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    pub by_tenant: bool,
    pub by_model: bool,
}

/// The parts of an instance's name that one call has selected.
#[derive(Default)]
pub struct Selection<'a> {
    pub tenant: Option<&'a str>,
    /// The family of the call's LLM model: the models that share their limits, such as all snapshots of
    /// `gpt-4o`.
    pub family: Option<String>,
}

impl Selector {
    /// The values of the setting.
    pub const WORDS: [(&str, Selector); 3] = [
        ("{tenant}", Selector { by_tenant: true, by_model: false }),
        ("{model}", Selector { by_tenant: false, by_model: true }),
        ("{tenant}/{model}", Selector { by_tenant: true, by_model: true }),
    ];
}

impl Selection<'_> {
    /// The name of the instance, such as `openai/acme/gpt-4o` for `openai/*`. A resource that is no template
    /// keeps its name.
    pub fn name<'r>(&self, resource: &'r str) -> Cow<'r, str> {
        let Some(prefix) = resource.strip_suffix("/*") else { return resource.into() };
        let segments: Vec<_> =
            [prefix].into_iter().chain(self.tenant).chain(self.family.as_deref()).collect();
        segments.join("/").into()
    }
}

/// Checks a tenant from a request. Capital letters are refused rather than converted, because some vendors'
/// ids differ only in case, and two such tenants would share a credential.
pub fn check_tenant(tenant: &str) -> Result<&str, ProxyError> {
    if tenant.len() <= TENANT_BYTES_MAX && is_segment(tenant) {
        return Ok(tenant);
    }
    Err(ProxyError::invalid(format!(
        "the tenant must follow the upstream's path, as in /hubspot/4711/PATH: \
         up to {TENANT_BYTES_MAX} lower-case letters, digits, `.`, `_` and `-`, beginning with a letter or a digit"
    )))
}
