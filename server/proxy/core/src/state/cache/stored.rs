//! The serialized form of a complete response that is cached or shared.

use std::mem;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use prost::Message;

use crate::parts::body::Buffered;

/// A vendor's response, serialized for the cache or for identical calls. An empty (default) value signals
/// that the response cannot be shared.
#[derive(Clone, Message)]
pub struct StoredResponse {
    #[prost(uint32, tag = "1")]
    pub status: u32,
    #[prost(message, repeated, tag = "2")]
    pub headers: Vec<Header>,
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
    /// A hash of the original call and its credentials. Unless it is empty, only callers with the same
    /// credentials may receive this response, even if the route shares responses between callers.
    #[prost(bytes = "vec", tag = "4")]
    pub owner: Vec<u8>,
    /// The response was fetched with a credential, so callers without any credential must not receive it.
    #[prost(bool, tag = "5")]
    pub needs_credential: bool,
    /// Whether the body has links to rewrite. This is stored because a large body streams from disk and
    /// cannot be searched first.
    #[prost(bool, tag = "6")]
    pub has_links: bool,
    /// The response says that the vendor found nothing. It is then cached for at most the route's
    /// `cache_misses` time.
    #[prost(bool, tag = "7")]
    pub is_miss: bool,
}

#[derive(Clone, Message)]
pub struct Header {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

impl StoredResponse {
    /// Splits the response into its serialized status, headers and metadata, and its body.
    pub fn split(mut self) -> (Vec<u8>, Bytes) {
        let body = mem::take(&mut self.body);
        (self.encode_to_vec(), body)
    }

    /// `None` if the value is empty or damaged. The call then goes to the vendor.
    pub fn into_response(self) -> Option<Response<Buffered>> {
        let mut response = Response::new(Buffered::from(self.body));
        // An empty value has the status 0, which fails here.
        *response.status_mut() = StatusCode::from_u16(self.status.try_into().ok()?).ok()?;
        for Header { name, value } in self.headers {
            let name = HeaderName::try_from(name).ok()?;
            let value = HeaderValue::try_from(value).ok()?;
            response.headers_mut().try_append(name, value).ok()?;
        }
        Some(response)
    }
}
