//! Reads HTTP headers, and decides which of them the proxy forwards.

use http::{HeaderMap, HeaderName, HeaderValue, Method, Version, header, request::Parts};
pub use tollgate_net::headers::{media_type, text};
use tollgate_net::headers::{remove_all, remove_hop_by_hop};
use tollgate_vendors::route::Origin;

/// The headers in which SDKs send their credential.
pub const CREDENTIALS: [&str; 7] = [
    "authorization",
    "x-api-key",
    "api-key",
    "api_key",
    "x-api-token",
    "x-shopify-access-token",
    "x-goog-api-key",
];

/// Request headers that do not affect the vendor's response, such as those for tracing.
const IRRELEVANT: [&str; 12] = [
    "baggage",
    "cache-control",
    "connection",
    "content-length",
    "pragma",
    "sentry-trace",
    "te",
    "traceparent",
    "tracestate",
    "user-agent",
    "via",
    "x-request-id",
];

const IRRELEVANT_PREFIXES: [&str; 4] = ["x-stainless-", "x-amzn-trace-", "x-datadog-", "x-b3-"];

/// Whether a request's header has no effect on the vendor's response.
pub fn is_irrelevant(name: &str) -> bool {
    IRRELEVANT.contains(&name) || IRRELEVANT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The elements of a comma-separated header.
pub fn list(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

/// Whether a comma-separated header contains `element`, ignoring case.
pub fn lists(headers: &HeaderMap, name: HeaderName, element: &str) -> bool {
    list(headers, name).any(|listed| listed.eq_ignore_ascii_case(element))
}

pub fn expects_continue(headers: &HeaderMap) -> bool {
    lists(headers, header::EXPECT, "100-continue")
}

pub fn is_json(headers: &HeaderMap) -> bool {
    let media_type = media_type(headers);
    media_type.eq_ignore_ascii_case("application/json") || media_type.ends_with("+json")
}

pub fn is_event_stream(headers: &HeaderMap) -> bool {
    media_type(headers).eq_ignore_ascii_case("text/event-stream")
}

/// Converts the caller's request headers into the headers to send to the vendor.
pub fn for_vendor(request: Parts, is_body_empty: bool, origin: &Origin) -> HeaderMap {
    let mut headers = request.headers;
    let takes_trailers = lists(&headers, header::TE, "trailers");
    let takes_gzip = list(&headers, header::ACCEPT_ENCODING).any(accepts_gzip);
    remove_hop_by_hop(&mut headers);
    headers.remove(header::EXPECT);
    remove_all(&mut headers, |name| reveals_internal_address(name.as_str()));
    // `TE` was removed as a hop-by-hop header. Set it again, because the proxy passes trailers on.
    if takes_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.insert(header::CONNECTION, HeaderValue::from_static("te"));
    }
    // The proxy must read links, usage and errors in the response, and gzip is the only coding that it can
    // decode.
    if let Some(codings) = headers.get_mut(header::ACCEPT_ENCODING) {
        *codings = HeaderValue::from_static(if takes_gzip { "gzip" } else { "identity" });
    }
    join_cookies(&mut headers);
    // Some servers respond with 411 to an empty POST that has no `Content-Length`.
    if is_body_empty && matches!(request.method, Method::POST | Method::PUT | Method::PATCH) {
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    let via = match request.version {
        Version::HTTP_10 => "1.0 tollgate",
        Version::HTTP_2 => "2 tollgate",
        _ => "1.1 tollgate",
    };
    headers.append(header::VIA, HeaderValue::from_static(via));
    if let Ok(host) = HeaderValue::from_str(origin.authority().as_str()) {
        headers.insert(header::HOST, host);
    }
    headers
}

/// Whether a load balancer in front of the proxy adds this header, with addresses that the vendor must not
/// see.
fn reveals_internal_address(name: &str) -> bool {
    matches!(name, "forwarded" | "x-real-ip") || name.starts_with("x-forwarded-")
}

/// HTTP/2 allows several `Cookie` headers, but HTTP/1 requires them to be joined (RFC 9113, 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(header::COOKIE).iter().count() > 1 {
        let cookies: Vec<_> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
            headers.insert(header::COOKIE, joined);
        }
    }
}

/// Whether an element of `Accept-Encoding` allows gzip, as `gzip;q=0.5` does and `gzip;q=0` does not.
fn accepts_gzip(element: &str) -> bool {
    let (coding, weight) = element.split_once(';').unwrap_or((element, ""));
    let is_refused = weight.trim().strip_prefix("q=").is_some_and(|weight| weight.parse() == Ok(0.0));
    coding.trim().eq_ignore_ascii_case("gzip") && !is_refused
}
