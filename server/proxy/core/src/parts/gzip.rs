//! Decodes and encodes compressed responses. Gzip is the only content coding that the proxy requests from
//! vendors.

use std::{
    borrow::Cow,
    io::{self, Read, Write},
    mem,
};

use flate2::{Compression, read, write};
use http::{HeaderMap, header::CONTENT_ENCODING};

use super::body::FRAME_BYTES;

/// How many compressed bytes are decoded at a time. Decoding can expand them a thousandfold.
const STEP_BYTES: usize = 1 << 10;

/// A content coding that the proxy can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coding {
    /// Not compressed.
    Identity,
    /// Compressed with gzip.
    Gzip,
}

impl Coding {
    /// `None` if the body has a coding that the proxy cannot read.
    pub fn of(headers: &HeaderMap) -> Option<Coding> {
        let Some(name) = headers.get(CONTENT_ENCODING) else { return Some(Coding::Identity) };
        if name.as_bytes().eq_ignore_ascii_case(b"identity") {
            Some(Coding::Identity)
        } else if name.as_bytes().eq_ignore_ascii_case(b"gzip") {
            Some(Coding::Gzip)
        } else {
            None
        }
    }

    /// Decodes a complete body. Returns `None` if the data is corrupt, or decodes to more than `limit` bytes.
    pub fn decode(self, data: &[u8], limit: usize) -> Option<Cow<'_, [u8]>> {
        let mut plain = Cow::Borrowed(data);
        if self == Coding::Gzip {
            let mut decoded = Vec::new();
            // Read one byte more than the limit, to notice a body that exceeds it.
            self.reader(data).take(limit as u64 + 1).read_to_end(&mut decoded).ok()?;
            plain = decoded.into();
        }
        (plain.len() <= limit).then_some(plain)
    }

    pub(crate) fn reader<'d>(self, data: &'d [u8]) -> Box<dyn Read + 'd> {
        match self {
            Coding::Identity => Box::new(data),
            Coding::Gzip => Box::new(read::MultiGzDecoder::new(data)),
        }
    }

    /// How many bytes of a body in this coding to process before yielding the thread to other tasks.
    pub fn step_bytes(self) -> usize {
        if self == Coding::Gzip { STEP_BYTES } else { FRAME_BYTES }
    }

    pub(crate) fn decoder(self) -> Decoder {
        Decoder((self == Coding::Gzip).then(|| write::MultiGzDecoder::new(Vec::new())))
    }

    pub(crate) fn encoder(self) -> Encoder {
        Encoder((self == Coding::Gzip).then(|| write::GzEncoder::new(Vec::new(), Compression::fast())))
    }
}

/// Decodes a body incrementally. Holds `None` if the body is not compressed.
pub struct Decoder(Option<write::MultiGzDecoder<Vec<u8>>>);

impl Decoder {
    /// Decodes the next chunk, and passes the output to `consume` in pieces of bounded size.
    pub fn feed(&mut self, data: &[u8], mut consume: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let Some(decoder) = &mut self.0 else { return consume(data) };
        for step in data.chunks(STEP_BYTES) {
            decoder.write_all(step)?;
            decoder.flush()?;
            consume(&mem::take(decoder.get_mut()))?;
        }
        Ok(())
    }

    /// Ends decoding. Fails if the body was truncated or corrupt.
    pub fn finish(&mut self) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), write::MultiGzDecoder::try_finish)
    }
}

/// Encodes a body incrementally, and flushes after each chunk. Holds `None` if the body is to stay
/// uncompressed.
pub struct Encoder(Option<write::GzEncoder<Vec<u8>>>);

impl Encoder {
    pub fn feed(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let Some(encoder) = &mut self.0 else { return out.write_all(plain) };
        encoder.write_all(plain)?;
        encoder.flush()?;
        out.append(encoder.get_mut());
        Ok(())
    }

    pub fn finish(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        let Some(encoder) = &mut self.0 else { return Ok(()) };
        encoder.try_finish()?;
        out.append(encoder.get_mut());
        Ok(())
    }
}
