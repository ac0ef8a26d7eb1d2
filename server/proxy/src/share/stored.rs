//! A complete answer, as the cluster and the disk keep it.

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode, header::SET_COOKIE};
use prost::Message;

use crate::body::Buffered;

#[derive(Clone, Message)]
pub struct Stored {
    #[prost(uint32, tag = "1")]
    status: u32,
    #[prost(message, repeated, tag = "2")]
    headers: Vec<Header>,
    #[prost(bytes = "bytes", tag = "3")]
    body: Bytes,
    /// If set, the answer is too large for the cluster, and lies in the file of this name on each proxy's disk.
    #[prost(string, tag = "4")]
    pub file: String,
    /// Encoded last, so a file that was cut between two fields lacks it.
    #[prost(bool, tag = "5")]
    is_complete: bool,
}

#[derive(Clone, Message)]
struct Header {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

impl Stored {
    /// `None` if the answer is still coming, or has trailers. Cookies are for one caller only.
    pub fn of(response: &Response<Buffered>) -> Option<Stored> {
        let body = response.body().whole().filter(|_| !response.body().has_trailers())?.clone();
        let headers = response.headers().iter().filter(|(name, _)| **name != SET_COOKIE);
        let headers =
            headers.map(|(name, value)| Header { name: name.to_string(), value: value.as_bytes().to_vec() });
        let status = response.status().as_u16().into();
        Some(Stored { status, headers: headers.collect(), body, file: String::new(), is_complete: true })
    }

    pub fn in_file(file: String) -> Stored {
        Stored { file, ..Stored::default() }
    }

    pub fn into_response(self) -> Option<Response<Buffered>> {
        let mut response = Response::new(Buffered::from(self.body));
        *response.status_mut() = StatusCode::from_u16(self.status.try_into().ok()?).ok()?;
        for Header { name, value } in self.headers {
            let (name, value) = (HeaderName::try_from(name).ok()?, HeaderValue::try_from(value).ok()?);
            response.headers_mut().try_append(name, value).ok()?;
        }
        self.is_complete.then_some(response)
    }
}
