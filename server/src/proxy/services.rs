//! What the proxy's two ports serve: calls for vendors, and metrics and health.

use std::{convert::Infallible, sync::Arc};

use axum::{Router, response::IntoResponse, routing::get};
use http::{HeaderMap, Request, Response, StatusCode, header::CONTENT_TYPE};
use http_body::Body as _;
use http_body_util::BodyExt;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;
use tollgate_proxy::{Proxy, Refusal};
use tonic::body::Body;
use tower::service_fn;

use super::Flags;
use crate::{
    exposition::Exposition,
    http::{host, page_refusal},
    ports::Services,
    traces::Traces,
};

pub fn calls(proxy: Arc<Proxy>, flags: &Flags, traces: Traces) -> impl Services + use<> {
    let public = flags.public_url.iter().map(|url| url.authority().host().to_owned());
    // Where tokens are required, a web page can do nothing by any name: it has none.
    let hosts = (!flags.require_tokens)
        .then(|| flags.allowed_hosts.iter().cloned().chain(public).collect::<Vec<_>>());
    let shared = Arc::new((proxy, hosts, traces));
    service_fn(move |request: Request<Body>| {
        let shared = shared.clone();
        async move {
            let (proxy, hosts, traces) = &*shared;
            let trace = traces.context(request.headers());
            let response = match hosts.as_ref().and_then(|hosts| from_web_page(&request, hosts)) {
                Some(problem) => {
                    Refusal::new(StatusCode::FORBIDDEN, "NOT_PERMITTED", problem).into_response()
                }
                None => proxy.handle(request.map(|body| body.map_err(Into::into).boxed_unsync())).await,
            };
            if let Some((trace, summary)) = trace.zip(response.extensions().get()) {
                traces.proxied(trace, summary, response.status());
            }
            Ok::<Response<Body>, Infallible>(
                response.map(|body| if body.is_end_stream() { Body::empty() } else { Body::new(body) }),
            )
        }
    })
}

/// Unlike a node, a vendor may act on a GET. So even images and links on other sites are refused, where the browser tells.
fn from_web_page(request: &Request<Body>, hosts: &[String]) -> Option<String> {
    let headers = request.headers();
    if headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site" || site == "same-site") {
        return Some("web pages of other sites cannot use this port".to_owned());
    }
    let host = host(request.uri(), headers);
    let is_own = |name: &str| hosts.iter().any(|own| own.eq_ignore_ascii_case(name));
    let problem = page_refusal(request.method(), host, headers, is_own)?;
    Some(match problem.split_once(" of this node") {
        Some((name_is_not_allowed, _)) => format!("{name_is_not_allowed}: add it with --allowed-host"),
        None => problem,
    })
}

pub fn monitoring(
    proxy: Arc<Proxy>,
    registry: Registry,
    needs_token: bool,
    draining: CancellationToken,
) -> Router {
    let status = |is_good| if is_good { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let shared = Arc::new((proxy, registry));
    let (for_ready, for_health) = (shared.clone(), shared.clone());
    let ready = move || async move {
        let readiness =
            if draining.is_cancelled() { Err("shutting down".to_owned()) } else { for_ready.0.readiness() };
        (status(readiness.is_ok()), readiness.err().unwrap_or("ready".to_owned()) + "\n")
    };
    let health = move |headers: HeaderMap| async move {
        let (is_good, lines) = for_health.0.health();
        let may_read = !needs_token || for_health.0.admit_reader(headers).await.is_ok();
        (
            status(is_good),
            if may_read {
                lines
            } else {
                "to see why, send a token that allows `reading` on `**`\n".to_owned()
            },
        )
    };
    let metrics = move |headers: HeaderMap| async move {
        let ((proxy, registry), form) = (&*shared, Exposition::wanted(&headers));
        if needs_token && let Err(refusal) = proxy.admit_reader(headers).await {
            return refusal.into_response().into_response();
        }
        proxy.update_metrics();
        let text = form.write(registry).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR);
        text.map(|text| ([(CONTENT_TYPE, form.content_type())], text)).into_response()
    };
    Router::new()
        .route("/livez", get(|| async { "alive\n" }))
        .route("/readyz", get(ready))
        .route("/healthz", get(health))
        .route("/metrics", get(metrics))
        .fallback(|| async {
            (StatusCode::NOT_FOUND, "this port has /metrics, /livez, /readyz and /healthz\n")
        })
}
