//! Reads HTTP headers, and removes those that must not be forwarded.

use http::{HeaderMap, HeaderName, HeaderValue, header};

/// The first value of the header `name`, which must be in lower case. A message has few headers, so a linear
/// search is faster than parsing and hashing the name.
pub fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let name = headers.keys().find(|key| key.as_str() == name)?;
    str::from_utf8(headers.get(name)?.as_bytes()).ok()
}

/// The content type without its parameters.
pub fn media_type(headers: &HeaderMap) -> &str {
    let content_type = headers.get(header::CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    let end = content_type.iter().position(|byte| *byte == b';').unwrap_or(content_type.len());
    str::from_utf8(content_type[..end].trim_ascii()).unwrap_or_default()
}

/// Removes hop-by-hop headers and `Tollgate-*` headers.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // `Connection` lists further headers that are hop-by-hop. Skipping its usual value, `keep-alive`, saves
    // an allocation, and `remove_all` removes that header anyway.
    let lists = headers.get_all(header::CONNECTION).iter().filter(|value| *value != "keep-alive");
    for list in lists.cloned().collect::<Vec<_>>() {
        for name in String::from_utf8_lossy(list.as_bytes()).split(',') {
            headers.remove(name.trim());
        }
    }
    headers.remove(header::CONNECTION);
    remove_all(headers, is_hop_by_hop);
}

/// Removes the headers whose names are unwanted.
pub fn remove_all(headers: &mut HeaderMap, is_unwanted: impl Fn(&HeaderName) -> bool) {
    for name in headers.keys().filter(|name| is_unwanted(name)).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Whether a header must not be forwarded, because it is Tollgate's own or describes one connection (RFC
/// 9110, 7.6.1).
pub fn is_hop_by_hop(name: &HeaderName) -> bool {
    let of_connection =
        matches!(name.as_str(), "connection" | "keep-alive" | "te" | "transfer-encoding" | "upgrade");
    of_connection || name.as_str().starts_with("proxy-") || name.as_str().starts_with("tollgate-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_listed_in_connection_are_removed_even_if_the_list_is_not_ascii() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONNECTION, HeaderValue::from_bytes(b"caf\xe9, x-hop").unwrap());
        headers.insert("x-hop", HeaderValue::from_static("1"));
        headers.insert("x-kept", HeaderValue::from_static("1"));

        remove_hop_by_hop(&mut headers);

        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["x-kept"]);
    }
}
