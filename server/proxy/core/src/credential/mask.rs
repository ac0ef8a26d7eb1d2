//! Hides a secret in a response. Vendors repeat a request's URL in links, and a rejected key in their errors.
//! The secret would otherwise reach callers and the cache.

use std::{
    borrow::Cow,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use http::{
    HeaderValue, Response,
    header::{CONTENT_ENCODING, CONTENT_LENGTH},
};
use http_body::{Body, Frame, SizeHint};
use memchr::memmem;

use crate::parts::{body::Buffered, gzip::Coding};

/// A compressed body that decodes to more than this is not searched.
const DECODED_BYTES_MAX: usize = 1 << 20;

/// A shorter secret is not hidden, because it could be part of ordinary text.
const SECRET_BYTES_MIN: usize = 8;

/// The encodings of a secret to search for: URL-encoded, plain and JSON-escaped. Each byte of a match becomes
/// an `x`, so `Content-Length` stays correct, and links stay usable through the proxy.
#[derive(Clone, Default)]
pub struct Mask {
    spellings: Vec<Vec<u8>>,
}

/// A body whose data is masked.
pub struct MaskedBody<B> {
    body: B,
    mask: Mask,
    /// The end of the data so far, which may be the start of the secret.
    withheld: BytesMut,
    has_body_ended: bool,
    /// The trailers of the inner body, which must be sent after the `withheld` data.
    trailers: Option<Frame<Bytes>>,
}

/// Whether a secret could be a word of an ordinary response, as the placeholder `anything` of a local server
/// is.
pub fn may_be_a_word(secret: &str) -> bool {
    secret.len() < 2 * SECRET_BYTES_MIN && secret.bytes().all(|byte| byte.is_ascii_alphabetic())
}

impl Mask {
    pub fn of<'s>(secrets: impl IntoIterator<Item = &'s str>) -> Mask {
        let mut spellings = Vec::new();
        for secret in secrets.into_iter().filter(|secret| secret.len() >= SECRET_BYTES_MIN) {
            let in_url: String = form_urlencoded::byte_serialize(secret.as_bytes()).collect();
            let in_json = secret.replace('/', "\\/");
            for spelling in [in_url, secret.to_owned(), in_json].map(String::into_bytes) {
                if !spellings.contains(&spelling) {
                    spellings.push(spelling);
                }
            }
        }
        Mask { spellings }
    }

    /// Masks a compressed body that is buffered whole. If the body holds the secret, it loses its
    /// compression.
    pub fn apply_to_compressed(&self, response: &mut Response<Buffered>) {
        if self.spellings.is_empty() || Coding::of(response.headers()) != Some(Coding::Gzip) {
            return;
        }
        let decoded = response.body().whole().and_then(|data| Coding::Gzip.decode(data, DECODED_BYTES_MAX));
        let Some(mut text) = decoded.filter(|text| self.is_in(text)).map(Cow::into_owned) else { return };
        self.hide(&mut text);
        response.headers_mut().remove(CONTENT_ENCODING);
        response.headers_mut().insert(CONTENT_LENGTH, text.len().into());
        *response.body_mut() = Bytes::from(text).into();
    }

    /// Masks the headers, and a body that is not compressed.
    pub fn apply<B>(self, mut response: Response<B>) -> Response<MaskedBody<B>> {
        for value in response.headers_mut().values_mut() {
            if self.is_in(value.as_bytes()) {
                let mut bytes = value.as_bytes().to_vec();
                self.hide(&mut bytes);
                // Masking keeps a value valid. The fallback only makes sure that no secret stays.
                *value = HeaderValue::from_bytes(&bytes).unwrap_or(HeaderValue::from_static(""));
            }
        }
        response.map(|body| MaskedBody {
            body,
            mask: self,
            withheld: BytesMut::new(),
            has_body_ended: false,
            trailers: None,
        })
    }

    fn is_in(&self, data: &[u8]) -> bool {
        self.spellings.iter().any(|spelling| memmem::find(data, spelling).is_some())
    }

    fn hide(&self, data: &mut [u8]) {
        for spelling in &self.spellings {
            let starts: Vec<_> = memmem::find_iter(data, spelling).collect();
            for start in starts {
                data[start..start + spelling.len()].fill(b'x');
            }
        }
    }

    /// How many bytes at the end of `data` may be the start of the secret.
    fn partial_match_len(&self, data: &[u8]) -> usize {
        let overlap =
            |spelling: &Vec<u8>| (1..spelling.len()).rfind(|length| data.ends_with(&spelling[..*length]));
        self.spellings.iter().filter_map(overlap).max().unwrap_or(0)
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for MaskedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        if this.mask.spellings.is_empty() {
            return Pin::new(&mut this.body).poll_frame(cx);
        }
        loop {
            if this.has_body_ended {
                // The body has ended, so the withheld bytes are not the secret.
                if !this.withheld.is_empty() {
                    return Poll::Ready(Some(Ok(Frame::data(this.withheld.split().freeze()))));
                }
                return Poll::Ready(this.trailers.take().map(Ok));
            }
            let frame = ready!(Pin::new(&mut this.body).poll_frame(cx)).transpose()?;
            // `into_data` returns a frame of trailers as `Err`.
            match frame.map(Frame::into_data) {
                Some(Ok(data)) => {
                    this.withheld.extend_from_slice(&data);
                    this.mask.hide(&mut this.withheld);
                    let safe_len = this.withheld.len() - this.mask.partial_match_len(&this.withheld);
                    if safe_len > 0 {
                        return Poll::Ready(Some(Ok(Frame::data(this.withheld.split_to(safe_len).freeze()))));
                    }
                }
                Some(Err(trailers)) => {
                    this.trailers = Some(trailers);
                    this.has_body_ended = true;
                }
                None => this.has_body_ended = true,
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        if !self.withheld.is_empty() {
            return false;
        }
        if self.has_body_ended { self.trailers.is_none() } else { self.body.is_end_stream() }
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.body.size_hint();
        rest.exact()
            .map_or_else(SizeHint::new, |rest| SizeHint::with_exact(rest + self.withheld.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::{FutureExt, stream};
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    #[test]
    fn a_secret_in_a_response_is_masked_even_if_it_spans_several_chunks() {
        // The secret is URL-encoded, JSON-escaped, and plain after a false start. The last word is only its
        // prefix.
        let text = r#"/next?key=se%2Fcret-1 "se\/cret-1" sse/cret-1 se/cret"#;
        for step in 1..text.len() {
            let frames =
                text.as_bytes().chunks(step).map(|part| Ok::<_, Infallible>(Frame::data(Bytes::from(part))));
            let masked = Mask::of(["se/cret-1"]).apply(Response::new(StreamBody::new(stream::iter(frames))));
            let collected = masked.into_body().collect().now_or_never().expect("all frames are ready");
            let body = collected.unwrap().to_bytes();
            assert_eq!(body, r#"/next?key=xxxxxxxxxxx "xxxxxxxxxx" sxxxxxxxxx se/cret"#, "{step}");
        }
    }
}
