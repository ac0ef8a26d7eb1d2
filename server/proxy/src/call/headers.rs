//! Which headers pass the proxy.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use tollgate_vendors::route::Origin;

/// Tollgate's own, and those that describe one connection (RFC 9110, 7.6.1).
fn is_hop_by_hop(name: &HeaderName) -> bool {
    let of_connection =
        matches!(name.as_str(), "connection" | "keep-alive" | "te" | "transfer-encoding" | "upgrade");
    of_connection || name.as_str().starts_with("proxy-") || name.as_str().starts_with("tollgate-")
}

/// Where SDKs put their credential.
pub const CREDENTIALS: [&str; 5] =
    ["authorization", "x-api-key", "api-key", "x-shopify-access-token", "x-goog-api-key"];

pub fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok())
}

/// The elements of a header that is a list.
pub fn list(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// Whether a header that is a list has this element.
pub fn lists(headers: &HeaderMap, name: HeaderName, element: &str) -> bool {
    list(headers, name).any(|listed| listed.eq_ignore_ascii_case(element))
}

/// Removes the headers of the connection, and Tollgate's own.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named = list(headers, header::CONNECTION)
        .filter(|name| *name != "keep-alive")
        .filter_map(|name| name.parse().ok());
    for name in
        headers.keys().filter(|name| is_hop_by_hop(name)).cloned().chain(named).collect::<Vec<HeaderName>>()
    {
        headers.remove(name);
    }
}

/// A caller's headers as the vendor gets them.
pub fn for_vendor(mut headers: HeaderMap, origin: &Origin) -> HeaderMap {
    let takes_trailers = lists(&headers, header::TE, "trailers");
    let takes_gzip = list(&headers, header::ACCEPT_ENCODING).any(accepts_gzip);
    remove_hop_by_hop(&mut headers);
    headers.remove(header::EXPECT);
    // A load balancer in front of the proxy adds addresses that are none of the vendor's business.
    let is_internal = |name: &&HeaderName| {
        matches!(name.as_str(), "forwarded" | "x-real-ip") || name.as_str().starts_with("x-forwarded-")
    };
    for name in headers.keys().filter(is_internal).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
    if takes_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.insert(header::CONNECTION, HeaderValue::from_static("te"));
    }
    // The proxy must read links, usage and errors in the answer, and gzip is the one coding that it knows.
    if let Some(codings) = headers.get_mut(header::ACCEPT_ENCODING) {
        *codings = HeaderValue::from_static(if takes_gzip { "gzip" } else { "identity" });
    }
    if let Ok(host) = HeaderValue::from_str(origin.authority().as_str()) {
        headers.insert(header::HOST, host);
    }
    headers
}

fn accepts_gzip(element: &str) -> bool {
    let (coding, weight) = element.split_once(';').unwrap_or((element, ""));
    let is_refused = weight.trim().strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0));
    coding.trim().eq_ignore_ascii_case("gzip") && !is_refused
}
