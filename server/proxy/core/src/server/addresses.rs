//! Serves `GET /_upstreams/RESOURCE`, which lists the vendor URLs that an upstream replaces. `tollgate run`
//! uses the list to decide which requests of a program to send through the proxy.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout};
use tollgate_proxy_api::upstreams::{Addresses, Described};
use tollgate_vendors::route::{OriginPattern, TENANT};

use crate::{
    config::check_tenant,
    parts::{
        body::{Body, Buffered},
        leaks,
        proxy_error::ProxyError,
        reason::Reason,
    },
    state::{
        access::Action, context::Context, definition::Definition, upstream::Upstream, upstreams::Upstreams,
    },
};

pub const UPSTREAMS: &str = "/_upstreams/";

const CLUSTER_WAIT: Duration = Duration::from_secs(10);

/// How many upstreams the error for an unknown name suggests.
const LISTED_UPSTREAMS_MAX: usize = 10;

/// Describes the upstreams that serve a resource, a template or a tenant of a template.
pub async fn describe(
    context: Arc<Context>,
    upstreams: Arc<Upstreams>,
    name: String,
    mut headers: HeaderMap,
) -> Result<Response<Body>, ProxyError> {
    let deadline = Instant::now() + CLUSTER_WAIT;
    // Authenticate the caller. Require rights for `name` only if it is a complete resource name. If a model
    // or a tenant is still missing from it, the rights are checked on each later call.
    let action = Action::Call(name.trim_end_matches("/*"));
    let has_rights_for_name =
        match context.access.authorise(action, leaks::take_from_headers(&mut headers), deadline).await {
            Ok(_) => true,
            Err(error) if error.reason == Reason::NotPermitted => false,
            Err(error) => return Err(error),
        };
    let mut found = upstreams_serving(&upstreams, &name);
    found.retain(|(upstream, tenant)| {
        let is_name_incomplete = upstream.selector.by_model || (upstream.is_template() && tenant.is_none());
        has_rights_for_name || is_name_incomplete
    });
    if found.is_empty() {
        return Err(unknown_upstream(&upstreams, &name, context.settings.require_tokens));
    }

    let mut described = Vec::new();
    for (upstream, tenant) in found {
        described.push(addresses(upstream, tenant).await?);
    }
    let text =
        serde_json::to_string(&Described { upstreams: described }).expect("strings are valid JSON") + "\n";
    let mut response = Response::new(Buffered::from(Bytes::from(text)).boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert("tollgate-source", HeaderValue::from_static("proxy"));
    Ok(response)
}

/// Finds the upstreams whose resource or path is `name`, and returns them without a tenant. If there are
/// none, reads the last segment as a tenant: `hubspot/acme` gives the upstreams of `hubspot/*`, each with
/// `Some("acme")`.
fn upstreams_serving<'a>(upstreams: &'a Upstreams, name: &'a str) -> Vec<(&'a Upstream, Option<&'a str>)> {
    let has_name = |upstream: &Upstream, name: &str| {
        let path_without_slash = upstream.prefix.get(1..);
        upstream.resource().trim_end_matches("/*") == name || path_without_slash == Some(name)
    };
    let named = upstreams.iter().filter(|upstream| has_name(upstream, name.trim_end_matches("/*")));
    let named: Vec<_> = named.map(|upstream| (&**upstream, None)).collect();
    if !named.is_empty() {
        return named;
    }
    let Some((template, tenant)) = name.rsplit_once('/') else { return Vec::new() };
    let templates =
        upstreams.iter().filter(|upstream| upstream.selector.by_tenant && has_name(upstream, template));
    templates.map(|upstream| (&**upstream, Some(tenant))).collect()
}

/// Lists the vendor origins for an upstream or one of its tenants, and the path at which the proxy serves
/// them.
async fn addresses(upstream: &Upstream, tenant: Option<&str>) -> Result<Addresses, ProxyError> {
    let tenant = tenant.map(check_tenant).transpose()?;
    let definition =
        timeout(CLUSTER_WAIT, upstream.definition.get(&upstream.context.client, upstream.resource()));
    let definition = definition.await.unwrap_or_else(|_| Err(upstream.definition.unavailable()))?;

    let origins = vendor_origins(upstream, &definition, tenant);
    if origins.is_empty() {
        let example = upstream.resource().replace('*', "acme");
        return Err(ProxyError::invalid(format!(
            "the vendor's host does not say who the tenant is: name one tenant, as in {example}"
        )));
    }
    let mut base_path = upstream.prefix.clone();
    if upstream.selector.by_tenant {
        base_path = format!("{base_path}/{}", tenant.unwrap_or(TENANT));
    }
    Ok(Addresses {
        base_path,
        has_credential: upstream.config.has_credentials(),
        origins: origins.iter().map(ToString::to_string).collect(),
    })
}

/// The origins of the upstream and of its preset, with the tenant filled in if it is known.
fn vendor_origins(upstream: &Upstream, definition: &Definition, tenant: Option<&str>) -> Vec<OriginPattern> {
    let preset = upstream.preset(definition);
    let preset_origins = preset.iter().flat_map(|preset| preset.origin.iter().chain(&preset.other_origins));
    // Leave out a preset's pattern such as `{tenant}.vendor.com` if the upstream's own origin is in that
    // domain. That origin already identifies the account, and requests for other accounts must not be sent to
    // it.
    let is_covered_by_own_origin = |pattern: &OriginPattern| {
        pattern.has_tenant() && pattern.base().shares_domain_with(upstream.origin.base())
    };
    let patterns = [&upstream.origin]
        .into_iter()
        .chain(preset_origins.filter(|pattern| !is_covered_by_own_origin(pattern)));

    // An upstream without tenants has its account in the last segment of its resource, such as `acme` in
    // `zendesk/acme`.
    let default_account =
        if upstream.selector.by_tenant { None } else { upstream.resource().rsplit('/').next() };
    let mut origins: Vec<_> = match tenant.or(default_account) {
        Some(tenant) => {
            patterns.filter_map(|pattern| pattern.of(tenant).ok()).map(OriginPattern::from).collect()
        }
        // No tenant was named, so only a host that contains the tenant can tell whose call a request is.
        None => patterns.filter(|pattern| pattern.has_tenant()).cloned().collect(),
    };
    origins.dedup();
    origins
}

fn unknown_upstream(upstreams: &Upstreams, name: &str, hides_names: bool) -> ProxyError {
    let known: Vec<_> =
        upstreams.iter().take(LISTED_UPSTREAMS_MAX).map(|upstream| upstream.resource()).collect();
    let message = if hides_names {
        format!("no upstream serves {name}, or the token does not allow permits for it")
    } else {
        format!("no upstream serves {name}; the proxy has {}", known.join(", "))
    };
    ProxyError::new(StatusCode::NOT_FOUND, Reason::UnknownUpstream, message)
}
