//! Passes the calls that the program of `tollgate run` makes to a vendor's host on to the Tollgate proxy.
//!
//! The program opens a tunnel with CONNECT. `serve_tunnel` decrypts it, and hands each request to
//! `call_vendor`, which sends a request for `https://api.crm.example/contacts` to a URL such as
//! `http://PROXY/crm/contacts`. An upstream's *base path* is its path at the proxy, here `/crm`.

use std::{
    error::Error as _,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, Version,
    header::{HOST, RETRY_AFTER, TE, TRANSFER_ENCODING, UPGRADE, VIA},
    uri::{Authority, Scheme},
};
use http_body_util::BodyExt;
use hyper::{
    body::Incoming,
    rt::{Read, Write},
    upgrade::Upgraded,
};
use hyper_util::{client::legacy::Error, rt::TokioIo};
use tokio_rustls::{LazyConfigAcceptor, rustls, server::TlsStream};
use tollgate_net::{
    browser,
    headers::{remove_hop_by_hop, text},
    root_cause,
};
use tollgate_proxy::{Body, ProxyError};
use tollgate_vendors::route::Origin;

use super::{Forwarder, bad_request, serve_http};

impl Forwarder {
    /// Serves the calls in a tunnel to a vendor's host.
    pub(super) async fn serve_tunnel(
        self: Arc<Self>,
        connect: Request<Incoming>,
        target: Origin,
        scheme: Scheme,
    ) {
        let Ok(tunnel) = hyper::upgrade::on(connect).await else { return };
        if scheme == Scheme::HTTP {
            self.serve_calls(tunnel, &target).await;
            return;
        }
        match self.accept_tls(tunnel, &target).await {
            Ok(stream) => {
                let has_called = self.serve_calls(TokioIo::new(stream), &target).await;
                if !has_called {
                    self.report.warn_of_unused_connection(&target);
                }
            }
            Err(error) => self.report_failed_handshake(&error, &target),
        }
    }

    fn report_failed_handshake(&self, error: &io::Error, target: &Origin) {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            // A program that distrusts the certificate sends an alert. An unencrypted alert shows up as a
            // `DecryptError`.
            Some(rustls::Error::AlertReceived(_) | rustls::Error::DecryptError) => {
                self.report.warn_of_rejected_certificate(target)
            }
            Some(other) => self.warn(format!("TLS with the program for {} failed: {other}", target.host())),
            // An I/O error, not a TLS error: the program has closed the connection.
            None => self.report.warn_of_unused_connection(target),
        }
    }

    /// Returns whether the connection has carried a call.
    async fn serve_calls(&self, stream: impl Read + Write + Unpin + Send + 'static, target: &Origin) -> bool {
        let has_called = AtomicBool::new(false);
        serve_http(stream, |request| async {
            has_called.store(true, Relaxed);
            Ok(self.call_vendor(target, request).await)
        })
        .await;
        has_called.load(Relaxed)
    }

    async fn accept_tls(
        &self,
        tunnel: Upgraded,
        target: &Origin,
    ) -> io::Result<TlsStream<TokioIo<Upgraded>>> {
        let handshake = LazyConfigAcceptor::new(Default::default(), TokioIo::new(tunnel)).await?;
        if let Some(name) = handshake.client_hello().server_name()
            && !is_same_name(name, target.host())
        {
            return Err(tls_error(format!("it asks for the certificate of {name}")));
        }
        let config = self.trust.server_config(target.host()).map_err(|error| tls_error(error.to_string()))?;
        handshake.into_stream(config).await
    }

    /// Rewrites a request for a vendor to the upstream's URL at the Tollgate proxy, sends it, and counts it
    /// for the summary.
    pub(super) async fn call_vendor(
        &self,
        target: &Origin,
        mut request: Request<Incoming>,
    ) -> Response<Body> {
        if !is_addressed_to(&request, target) {
            let message = format!("Host: must be {}, which the program has connected to", target.host());
            return self.warn_and_refuse(StatusCode::MISDIRECTED_REQUEST, "INVALID_REQUEST", &message);
        }
        if is_from_tollgate_proxy(&request) {
            let message = "a Tollgate proxy has the HTTPS_PROXY of `tollgate run`, and would call itself; start it outside of `tollgate run`";
            return self.warn_and_refuse(StatusCode::LOOP_DETECTED, "MISCONFIGURED", message);
        }
        if is_from_foreign_page(request.headers(), target) {
            let message = format!(
                "a browser's page of another site cannot call {} under `tollgate run`",
                target.host()
            );
            return self.warn_and_refuse(StatusCode::FORBIDDEN, "NOT_PERMITTED", &message);
        }
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let Some(route) = self.hosts.route(target, path) else {
            let message =
                format!("a call to {} lies outside the path of the upstream's `origin`", target.host());
            return self.warn_and_refuse(StatusCode::NOT_FOUND, "UNKNOWN_UPSTREAM", &message);
        };
        let Ok(uri) = Uri::try_from(format!("{}{}{}", self.proxy.url, route.base_path, route.rest)) else {
            return bad_request("the URL is too long");
        };
        let Ok(base_path) = HeaderValue::try_from(route.base_path) else {
            return bad_request("the upstream's path has invalid characters");
        };
        *request.uri_mut() = uri;
        *request.version_mut() = Version::HTTP_11;
        self.rewrite_headers(request.headers_mut(), base_path);

        let call = self.report.begin_call(route.resource, target, request.method());
        let response = match self.proxy.send(with_boxed_body(request)).await {
            Ok(response) => without_connection_headers(response),
            Err(error) if is_broken_upload(&error) => return bad_request("the request's body is incomplete"),
            Err(error) => self.proxy_failed(&error),
        };
        call.end(response.status(), response.headers());
        response
    }

    /// Turns the headers of a request to the vendor into those of a request to the Tollgate proxy.
    fn rewrite_headers(&self, headers: &mut HeaderMap, base_path: HeaderValue) {
        // Remove the hop-by-hop headers, except three. `TE` asks for trailers. `Upgrade` lets the proxy
        // explain why it refuses a WebSocket. Without `Transfer-Encoding`, hyper would not send the chunked
        // body of a GET.
        let kept = [TE, UPGRADE, TRANSFER_ENCODING]
            .map(|name| headers.get(&name).cloned().map(|value| (name, value)));
        remove_hop_by_hop(headers);
        headers.remove(HOST);
        headers.extend(kept.into_iter().flatten());
        // Say where the upstream's path ends, because the vendor's path after it could spell another
        // upstream's name.
        headers.insert("tollgate-base-path", base_path);
        headers.extend(self.proxy.headers.clone());
    }

    fn proxy_failed(&self, error: &Error) -> Response<Body> {
        let url = &self.proxy.url;
        let cause = root_cause(error);
        if !error.is_connect() {
            let message = format!(
                "the Tollgate proxy at {url} did not respond, so the call may have been performed: {cause}"
            );
            return self.warn_and_refuse(StatusCode::BAD_GATEWAY, "PROXY_FAILED", &message);
        }
        let message = format!("cannot reach the Tollgate proxy at {url}: {cause}");
        let mut response =
            self.warn_and_refuse(StatusCode::SERVICE_UNAVAILABLE, "PROXY_UNREACHABLE", &message);
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        response
    }

    /// Builds an error response. Also prints the error, because many programs hide the body of a response.
    fn warn_and_refuse(&self, status: StatusCode, code: &str, message: &str) -> Response<Body> {
        self.report.warn_once(message.to_owned());
        ProxyError::response(status, code, message)
    }
}

/// Gives a request the body type of the HTTP clients.
pub fn with_boxed_body(request: Request<Incoming>) -> Request<Body> {
    request.map(|body| body.map_err(Into::into).boxed_unsync())
}

/// Removes the headers that describe only the connection on which a response has arrived.
pub fn without_connection_headers(mut response: Response<Incoming>) -> Response<Body> {
    for name in ["connection", "keep-alive"] {
        response.headers_mut().remove(name);
    }
    *response.version_mut() = Version::HTTP_11;
    response.map(|body| body.map_err(Into::into).boxed_unsync())
}

/// Whether the `Host` header and the URL's host, where present, both name the target.
fn is_addressed_to(request: &Request<Incoming>, target: &Origin) -> bool {
    let expected = target.authority().host();
    if let Some(header) = request.headers().get(HOST) {
        let Ok(authority) = Authority::try_from(header.as_bytes()) else { return false };
        if !is_same_name(authority.host(), expected) {
            return false;
        }
    }
    request.uri().host().is_none_or(|host| is_same_name(host, expected))
}

/// Whether the program is a browser that sends the request for a page of another site. The forwarder must
/// check this, because the proxy trusts the headers and the token that the forwarder adds.
fn is_from_foreign_page(headers: &HeaderMap, target: &Origin) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "cross-site";
    }
    // Over plain HTTP, browsers name the page only in `Origin`.
    let host = text(headers, "host").unwrap_or(target.authority().as_str());
    browser::is_browser(headers) && browser::has_other_origin(headers, host)
}

fn is_from_tollgate_proxy(request: &Request<Incoming>) -> bool {
    request.headers().get_all(VIA).iter().any(|via| via.as_bytes().ends_with(b" tollgate"))
}

fn is_same_name(name: &str, host: &str) -> bool {
    name.trim_end_matches('.').eq_ignore_ascii_case(host)
}

/// Wraps the problem as a TLS error, so that `report_failed_handshake` prints it.
fn tls_error(problem: String) -> io::Error {
    io::Error::other(rustls::Error::General(problem))
}

/// Whether reading the program's body has failed, and not the connection to the proxy.
fn is_broken_upload(error: &Error) -> bool {
    let Some(cause) = error.source().and_then(|cause| cause.downcast_ref::<hyper::Error>()) else {
        return false;
    };
    // hyper reports a failed request body as a "user" error. Its source is the error of the program's
    // connection.
    cause.is_user() && cause.source().is_some_and(|body_error| body_error.is::<hyper::Error>())
}
