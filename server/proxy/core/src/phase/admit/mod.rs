//! The first phase of a call: checks the caller's token, selects the instance, and reads the body.
//!
//! The caller's Tollgate token must allow the call's instance, and is checked before the proxy reads a body
//! or a tenant's files.
//!
//! LLM vendors have an instance for each family of models, and the model's name may be in the body. For them,
//! the proxy checks that the token is valid, reads the body, and only then checks that the token allows the
//! instance.
//!
//! Each step that can block runs in `Wait::unless_shutdown`, whose error is the first `?` of `.await??`.

mod model;

use std::sync::Arc;

use http::{HeaderMap, Request, request::Parts};
use tokio::time::Instant;
use tollgate_model::FailureCause;
use tollgate_vendors::route::Match;

use crate::{
    call::{AdmittedRequest, BackgroundWait, BasePath, Head, Upload, Wait},
    config::Selection,
    parts::{body::Body, headers::text, leaks, proxy_error::ProxyError},
    state::{
        access::{Action, Bearer},
        definition::{Definition, LiveDefinition},
        instances::Instances,
        upstream::Upstream,
    },
};

/// Admits a request. `is_dedicated` says that the caller came through the upstream's own port or host name.
/// `background` is set for a stored call, for which no caller waits.
pub async fn admit(
    instances: Arc<Instances>,
    is_dedicated: bool,
    request: Request<Body>,
    arrived: Instant,
    background: Option<BackgroundWait>,
) -> Result<AdmittedRequest, ProxyError> {
    let (mut parts, body) = request.into_parts();
    let upstream = &instances.upstream;
    // The base path is the part of the URL's path before the vendor's own path. It may name a tenant.
    let base = BasePath::read(upstream, is_dedicated, &mut parts)?;
    let wait = Wait::begin(upstream, &parts, arrived, background)?;
    let can_upload_at_proxy =
        !(upstream.context.settings.require_tokens && uploads_without_token(&parts.headers));

    // Remove the caller's Tollgate token from the request, so that the vendor never sees it.
    let secret = leaks::take_token(&mut parts)?;
    let mut admitted = if upstream.selector.by_model {
        Box::pin(admit_by_model(&instances, parts, body, &base, secret, wait)).await?
    } else {
        admit_by_path(&instances, parts, body, &base, secret, wait).await?
    };
    admitted.head.can_upload_at_proxy = can_upload_at_proxy;
    Ok(admitted)
}

/// Whether the caller is Gemini's Python SDK, and has a token only as its API key. That SDK sends an upload's
/// bytes without its API key (google-genai 3.12.0, read in January 2027). Another header may be a default of
/// its HTTP client, which would then take the token to the vendor's upload URL.
fn uploads_without_token(headers: &HeaderMap) -> bool {
    let is_python_sdk = ["x-goog-api-client", "user-agent"].into_iter().any(|name| {
        text(headers, name)
            .is_some_and(|client| client.contains("google-genai-sdk/") && client.contains("gl-python/"))
    });
    let headers_with_tokens = headers.iter().filter(|(_, value)| leaks::has_token(value.as_bytes()));
    is_python_sdk && headers_with_tokens.map(|(name, _)| name).eq(["x-goog-api-key"])
}

/// Admits a call whose base path selects the instance.
async fn admit_by_path(
    instances: &Instances,
    mut parts: Parts,
    body: Body,
    base: &BasePath,
    secret: Option<String>,
    mut wait: Wait,
) -> Result<AdmittedRequest, ProxyError> {
    let upstream = &instances.upstream;
    let selection = Selection { tenant: base.tenant.as_deref(), family: None };
    let bearer =
        authorise(upstream, Action::Call(&selection.name(upstream.resource())), secret, &wait).await?;
    let instance = instances.get(&selection)?;
    let definition = load_definition(&instance.definition, upstream, &instance.name, &wait).await?;
    // The definition may reveal that this upstream should have been configured to select by model.
    upstream.check_selector(&definition)?;

    let head = Head::read(upstream, &parts, base, bearer, &wait)?;
    let route = head.route(upstream, &definition);
    wait.use_max_wait_of(&route.settings);
    let upload = read_body(upstream, &head, &mut parts, body, &route, &wait).await?;
    Ok(AdmittedRequest { parts, head, route, instance, upload, definition, wait })
}

/// Admits a call whose LLM model selects the instance. The template's routes say where the request names that
/// model.
async fn admit_by_model(
    instances: &Instances,
    mut parts: Parts,
    body: Body,
    base: &BasePath,
    secret: Option<String>,
    mut wait: Wait,
) -> Result<AdmittedRequest, ProxyError> {
    let upstream = &instances.upstream;
    // Only authenticate the caller, because the model is not known yet.
    let bearer = authorise(upstream, Action::Enter, secret.clone(), &wait).await?;
    let template = load_definition(&upstream.definition, upstream, upstream.resource(), &wait).await?;

    let mut head = Head::read(upstream, &parts, base, bearer, &wait)?;
    let route = head.route(upstream, &template);
    wait.use_max_wait_of(&route.settings);
    let upload = read_body(upstream, &head, &mut parts, body, &route, &wait).await?;
    // Look up the vendor's request format, which says where to find the model's name.
    let format_name = route.settings.model.as_ref().or(route.settings.usage.as_ref());
    let request_format = format_name.and_then(|name| upstream.usage_form(name));
    let family = model::family(upstream, &template, request_format, &head, &parts.headers, &upload);
    let selection =
        Selection { tenant: base.tenant.as_deref(), family: Some(wait.unless_shutdown(family).await??) };

    // The instance is known now, so check that the token allows it.
    head.bearer =
        authorise(upstream, Action::Call(&selection.name(upstream.resource())), secret, &wait).await?;
    let instance = instances.get(&selection)?;
    let definition = load_definition(&instance.definition, upstream, &instance.name, &wait).await?;
    // Match the route again, now in the instance's own definition instead of the template's.
    let route = head.route(upstream, &definition);
    Ok(AdmittedRequest { parts, head, route, instance, upload, definition, wait })
}

/// Checks that the Tollgate token `secret` allows the action, and returns the caller's identity, if it has
/// one.
async fn authorise(
    upstream: &Upstream,
    action: Action<'_>,
    secret: Option<String>,
    wait: &Wait,
) -> Result<Option<Bearer>, ProxyError> {
    // A stored call was authorised when it was accepted. Without a token, it has nothing that can have been
    // revoked since.
    if secret.is_none() && !wait.has_caller() {
        return Ok(None);
    }
    let authorised =
        wait.unless_shutdown(upstream.context.access.authorise(action, secret, wait.deadline())).await?;
    if let Err(ProxyError { expired_consumer: Some(consumer), .. }) = &authorised
        && let Action::Call(resource) = action
        && wait.has_caller()
    {
        let any_endpoint = "";
        upstream.lost_calls.record(resource, consumer, any_endpoint, FailureCause::TokenExpired);
    }
    authorised
}

/// Returns the resource's definition. Waits for the cluster if the proxy has not cached it yet.
async fn load_definition(
    live: &LiveDefinition,
    upstream: &Upstream,
    resource: &str,
    wait: &Wait,
) -> Result<Arc<Definition>, ProxyError> {
    let read_in_time =
        wait.until(wait.cluster_deadline(), live.get(&upstream.context.client, resource)).await?;
    read_in_time.unwrap_or_else(|| Err(live.unavailable()))
}

/// Reads the request body. If it is an LLM prompt that was buffered on disk, also measures it for the
/// estimate of LLM tokens.
async fn read_body(
    upstream: &Upstream,
    head: &Head,
    parts: &mut Parts,
    body: Body,
    route: &Match,
    wait: &Wait,
) -> Result<Upload, ProxyError> {
    let secret = head.bearer.as_ref().map(|bearer| bearer.secret.as_str());
    let mut upload = wait
        .unless_shutdown(Upload::read(&upstream.context, body, &mut parts.headers, secret, route))
        .await??;
    if let Some(own_secret) = upstream.context.client.tokens().own_secret() {
        leaks::check_lacks_secret(&own_secret, parts, upload.data().unwrap_or_default())?;
    }
    if let Some(request_format) = route.settings.usage.as_deref().and_then(|name| upstream.usage_form(name)) {
        wait.unless_shutdown(Box::pin(upload.measure_spooled(request_format))).await??;
    }
    Ok(upload)
}
