//! Decides whether to rewrite the links in a response body. An unchanged body is forwarded byte for byte. A
//! rewritten body loses the headers that describe the original bytes.

use http::{HeaderMap, header, response::Parts};
use memchr::memmem;

use super::{json::Rewriter, links};
use crate::{
    call::Call,
    parts::{
        body::{Buffered, FRAME_BYTES},
        gzip::Coding,
        headers::{is_json, lists},
    },
};

/// A body that decodes to at most this size is rewritten in memory, and keeps a `Content-Length`.
const IN_MEMORY_BYTES_MAX: usize = 1 << 20;

/// Headers that are valid only for the original bytes of the body (RFC 9110, 8.8; RFC 9530).
const BYTE_DEPENDENT_HEADERS: [&str; 8] = [
    "accept-ranges",
    "content-digest",
    "content-length",
    "content-md5",
    "digest",
    "last-modified",
    "repr-digest",
    "x-goog-hash",
];

/// Attached to a response whose body has already been searched for links to the vendor. True if the body has
/// links to rewrite.
#[derive(Clone, Copy)]
pub struct HasLinks(pub bool);

/// Points the links in a JSON or XML body to the proxy. Returns a rewriter if that has to happen while the
/// body streams. `None` means that nothing is left to do: the body stays as it is, or has been rewritten in
/// place.
pub async fn rewrite_body(
    call: &Call,
    head: &mut Parts,
    body: &mut Buffered,
    coding: Coding,
) -> Option<Rewriter> {
    let earlier_search = head.extensions.remove::<HasLinks>();
    let headers = &mut head.headers;
    if lists(headers, header::CACHE_CONTROL, "no-transform") {
        return None;
    }

    // Rewrite a small body in memory. If the result does not fit in memory, go on to streaming.
    if let Some(plain) = body.whole().and_then(|data| coding.decode(data, IN_MEMORY_BYTES_MAX)) {
        // Return here if the body needs no change.
        let encoded = rewrite_and_encode(call, headers, &plain, coding)?;
        // The first frame's worth of bytes does not count against the proxy's memory for responses.
        let free_allowance = FRAME_BYTES;
        let mut memory = call.upstream.context.capacities.responses.reserve(free_allowance);
        if memory.try_grow_to(encoded.len() as u64) {
            mark_changed(headers);
            body.replace(encoded.into(), memory);
            return None;
        }
    }

    // Only JSON can be rewritten while it streams.
    if !is_json(headers) {
        return None;
    }
    let may_change = match (body.whole(), earlier_search) {
        (Some(data), _) => Box::pin(Rewriter::finds_link(links(call), coding, data)).await,
        (None, Some(HasLinks(has_links))) => has_links,
        // The body is still streaming, so it cannot be searched for links yet. But the headers go out now,
        // and a rewrite changes them. Assume that the body has links, unless it is a resumable file download.
        (None, None) => !lists(headers, header::ACCEPT_RANGES, "bytes"),
    };
    if !may_change {
        return None;
    }
    mark_changed(headers);
    Some(Rewriter::new(links(call), coding))
}

/// Rewrites a decoded body, and encodes it again. `None` if the body must stay unchanged, usually because it
/// has no links.
fn rewrite_and_encode(call: &Call, headers: &HeaderMap, plain: &[u8], coding: Coding) -> Option<Vec<u8>> {
    let rewritten = if is_json(headers) {
        // Most bodies do not mention the vendor's host, and need no scan.
        memmem::find(plain, call.instance.origin.authority().host().as_bytes())?;
        Rewriter::whole(links(call), plain)?
    } else {
        links(call).rewrite_xml(str::from_utf8(plain).ok()?)?.into_bytes()
    };
    let mut encoder = coding.encoder();
    let mut encoded = Vec::new();
    encoder.feed(&rewritten, &mut encoded).and_then(|()| encoder.finish(&mut encoded)).ok()?;
    Some(encoded)
}

/// Removes the headers that a rewrite invalidates. A weak ETag stays, because it does not promise identical
/// bytes and conditional requests need it.
fn mark_changed(headers: &mut HeaderMap) {
    for name in BYTE_DEPENDENT_HEADERS {
        headers.remove(name);
    }
    if headers.get(header::ETAG).is_some_and(|tag| !tag.as_bytes().starts_with(b"W/")) {
        headers.remove(header::ETAG);
    }
}
