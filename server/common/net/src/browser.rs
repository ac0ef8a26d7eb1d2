//! Blocks requests from web pages of other sites.
//!
//! A user who can reach a node may open a hostile page, and a page can send requests to any address. This
//! module blocks two attacks on a node that does not require tokens:
//!
//! * A cross-site request that needs no CORS preflight. It carries the page's `Origin`.
//! * DNS rebinding: the page's own host name starts to resolve to a node. The browser then treats the node as
//!   the page's server, so the page can send any request and read the response. Both `Host` and `Origin`
//!   carry the page's host name.
//!
//! Clients of a node send no `Origin`. Browsers omit it only for GET and HEAD (Fetch standard, "append a
//! request `Origin` header"), so without an `Origin` only these methods need a known `Host`. `Sec-Fetch-Site`
//! would not help: browsers send it only over TLS and to localhost, and Node.js sends similar headers.

use std::net::IpAddr;

use http::{HeaderMap, Method, Uri, header};

/// Domain suffixes that cannot be registered publicly, so an attacker cannot host a page under them.
const PRIVATE_ENDINGS: [&str; 9] =
    [".localhost", ".local", ".internal", ".test", ".svc", ".lan", ".home", ".corp", ".home.arpa"];

/// Returns the request's host and port: from the URI in HTTP/2, or from the `Host` header in HTTP/1.
pub fn host<'r>(uri: &'r Uri, headers: &'r HeaderMap) -> &'r str {
    if let Some(authority) = uri.authority() {
        return authority.as_str();
    }
    headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

/// Why a request may come from a web page of another site.
#[derive(Debug, PartialEq, Eq)]
pub enum ForbiddenRequest {
    /// The request has this host name, which is not allowed.
    UnknownHost(String),
    /// The request's `Origin` is another site.
    CrossSite,
}

/// The error message for [`ForbiddenRequest::CrossSite`].
pub const CROSS_SITE: &str = "web pages of other sites cannot use this port";

/// Returns `None` if the request is allowed. `is_own` says whether a host name is configured as a name of
/// this server.
pub fn forbidden(
    method: &Method,
    host: &str,
    headers: &HeaderMap,
    is_own: impl Fn(&str) -> bool,
) -> Option<ForbiddenRequest> {
    let may_be_from_browser =
        headers.contains_key(header::ORIGIN) || [Method::GET, Method::HEAD].contains(method);
    if !may_be_from_browser {
        return None;
    }

    // Block DNS rebinding.
    let name = without_port(host);
    if !is_private(name) && !is_own(name) {
        return Some(ForbiddenRequest::UnknownHost(name.to_owned()));
    }

    has_other_origin(headers, host).then_some(ForbiddenRequest::CrossSite)
}

/// Whether the request has an `Origin` that is not at `host`.
pub fn has_other_origin(headers: &HeaderMap, host: &str) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let parts = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    !parts.is_some_and(|(_scheme, page_host)| page_host.eq_ignore_ascii_case(host))
}

/// Whether the `User-Agent` header names a browser. A web page cannot change this header unnoticed, because
/// the browser would first send a CORS preflight request with the page's `Origin`. PowerShell and Apps Script
/// send `Mozilla` too, so a browser engine must also be named.
pub fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    agent.starts_with("Mozilla/")
        && ["Chrome/", "Gecko/", "AppleWebKit/"].iter().any(|name| agent.contains(name))
}

/// Strips the port, and the brackets of an IPv6 address, from a `Host` value.
pub fn without_port(host: &str) -> &str {
    if host.parse::<IpAddr>().is_ok() {
        return host;
    }
    let name = match host.rsplit_once(':') {
        // In `[::1]`, the last colon belongs to the address.
        Some((name, _port)) if !host.ends_with(']') => name,
        _ => host,
    };
    name.trim_start_matches('[').trim_end_matches(']')
}

/// Whether the host name is of a kind that an attacker cannot register: an IP address, a name without dots,
/// or a name with a private suffix such as `.local`.
fn is_private(name: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    name.parse::<IpAddr>().is_ok()
        || !name.contains('.')
        || PRIVATE_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn is_refused(method: &Method, host: &str, origin: Option<&str>) -> bool {
        let mut headers = HeaderMap::new();
        if let Some(origin) = origin {
            headers.insert(header::ORIGIN, HeaderValue::from_str(origin).unwrap());
        }
        forbidden(method, host, &headers, |name| name == "permits.acme.example").is_some()
    }

    #[test]
    fn requests_from_the_nodes_own_pages_are_allowed() {
        for host in [
            "127.0.0.1:7600",
            "[::1]:7600",
            "::1",
            "10.1.2.3",
            "localhost:7600",
            "tollgate",
            "node-1.tollgate.default.svc:7600",
            "node1.internal.",
            "permits.acme.example:7600",
        ] {
            assert!(!is_refused(&Method::GET, host, None), "{host}");
            assert!(!is_refused(&Method::POST, host, Some(&format!("http://{host}"))), "{host}");
        }
    }

    #[test]
    fn writes_without_an_origin_header_may_use_any_host_name() {
        for host in ["tollgate.acme.example:7600", "tollgate.production:7600", "tollgate:7600", ""] {
            for method in [Method::POST, Method::PUT, Method::DELETE] {
                assert!(!is_refused(&method, host, None), "{method} {host}");
            }
        }
    }

    #[test]
    fn requests_from_pages_of_other_sites_are_refused() {
        for (host, origin) in [
            ("127.0.0.1:7600", "https://evil.example"),
            ("127.0.0.1:7600", "null"),
            ("0.0.0.0:7600", "https://evil.example"),
            ("[::ffff:7f00:1]:7600", "https://evil.example"),
            ("127.0.0.1:7600", "http://127.0.0.1:8000"),
            ("localhost:7600", "http://evil.localhost.example:7600"),
            // DNS rebinding: the page's own host name resolves to a node.
            ("evil.example:7600", "http://evil.example:7600"),
            ("evil.example:7600", "null"),
        ] {
            for method in [Method::GET, Method::POST, Method::PUT, Method::DELETE] {
                assert!(is_refused(&method, host, Some(origin)), "{method} {origin}");
            }
        }
        for method in [Method::GET, Method::HEAD] {
            assert!(is_refused(&method, "evil.example:7600", None), "{method}");
        }
    }

    #[test]
    fn stripping_the_port_from_a_host_does_not_truncate_an_ipv6_address() {
        for host in ["[::1]", "[::1]:7600", "::1"] {
            assert_eq!(without_port(host), "::1", "{host}");
        }
    }
}
