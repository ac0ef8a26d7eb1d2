//! Blocks web pages of other sites from a proxy that requires no tokens. Even images and links are refused,
//! because a GET can have side effects at a vendor.

use std::net::IpAddr;

use http::{HeaderMap, Request, header::USER_AGENT};

use tollgate_net::browser::{self, CROSS_SITE, Refusal, host, without_port};

/// Returns an error message if the request may come from a web page of another site. `is_allowed` accepts the
/// allowed host names.
pub fn refusal<B>(request: &Request<B>, is_allowed: impl Fn(&str) -> bool) -> Option<String> {
    let headers = request.headers();
    let host = host(request.uri(), headers);
    // In `Sec-Fetch-Site`, a browser says where the request comes from. Even `same-site` is a foreign page,
    // such as one on another port of this host.
    match headers.get("sec-fetch-site") {
        Some(site) if site == "cross-site" || site == "same-site" => {
            return Some(CROSS_SITE.to_owned());
        }
        None if is_browser(headers) && !gets_sec_fetch_site_without_tls(without_port(host)) => {
            return Some(format!(
                "a browser does not tell {host} which site sent it; use 127.0.0.1, localhost, --tls or --require-tokens"
            ));
        }
        _ => {}
    }

    // Check the `Host` and `Origin` headers, as a cluster node does. If they pass, `?` allows the request.
    Some(match browser::refusal(request.method(), host, headers, is_allowed)? {
        Refusal::UnknownHost(name) => {
            format!("`{name}` is not an allowed host name: add it with --allowed-host")
        }
        Refusal::CrossSite => CROSS_SITE.to_owned(),
    })
}

/// Whether the `User-Agent` header names a browser. A web page cannot change this header unnoticed, because
/// the browser would first send a CORS preflight request with the page's `Origin`. PowerShell and Apps Script
/// send `Mozilla` too, so a browser engine must also be named.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    agent.starts_with("Mozilla/")
        && ["Chrome/", "Gecko/", "AppleWebKit/"].iter().any(|name| agent.contains(name))
}

/// Whether browsers send the `Sec-Fetch-Site` header to this host even without TLS (W3C, Secure Contexts,
/// 3.1). They do so for `localhost` and loopback addresses, but not for `0.0.0.0`, `[::ffff:127.0.0.1]` or
/// the machine's own name, although these reach loopback too.
fn gets_sec_fetch_site_without_tls(name: &str) -> bool {
    name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}
