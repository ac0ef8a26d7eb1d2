//! A growing buffer that never moves its bytes.

use std::convert::Infallible;

use minicbor::{
    Encode, Encoder,
    encode::{Error, Write},
};

const CHUNK_BYTES: usize = 64 << 10;

/// A large byte string, stored in chunks of equal size. A growing `Vec` would copy all its bytes and
/// temporarily need more than twice the memory, which can be gigabytes for a snapshot. It is encoded as a
/// single byte string.
#[derive(Debug, Default)]
pub struct ChunkedBuffer {
    /// All chunks except the last are full.
    chunks: Vec<Vec<u8>>,
    len: usize,
}

impl ChunkedBuffer {
    /// Creates a buffer from the bytes that the callback `write` produces. Calls `pause` whenever one chunk
    /// of the buffer is full.
    pub fn from_writer<R: FnMut()>(write: impl FnOnce(&mut Sink<R>), pause: R) -> ChunkedBuffer {
        let mut sink = Sink { buffer: ChunkedBuffer::default(), pause };
        write(&mut sink);
        sink.buffer
    }
}

/// The writer that fills the chunks.
#[derive(Debug)]
pub struct Sink<R> {
    buffer: ChunkedBuffer,
    pause: R,
}

impl<R: FnMut()> Write for Sink<R> {
    type Error = Infallible;

    fn write_all(&mut self, mut bytes: &[u8]) -> Result<(), Infallible> {
        let ChunkedBuffer { chunks, len } = &mut self.buffer;
        *len += bytes.len();
        while !bytes.is_empty() {
            let room = chunks.last().map_or(0, |chunk| CHUNK_BYTES - chunk.len());
            if room == 0 {
                if !chunks.is_empty() {
                    (self.pause)();
                }
                chunks.push(Vec::with_capacity(CHUNK_BYTES));
                continue;
            }
            let (fitting, rest) = bytes.split_at(room.min(bytes.len()));
            if let Some(chunk) = chunks.last_mut() {
                chunk.extend_from_slice(fitting);
            }
            bytes = rest;
        }
        Ok(())
    }
}

impl<C> Encode<C> for ChunkedBuffer {
    fn encode<W: Write>(&self, e: &mut Encoder<W>, _: &mut C) -> Result<(), Error<W::Error>> {
        e.bytes_len(self.len as u64)?;
        self.chunks.iter().try_for_each(|chunk| e.writer_mut().write_all(chunk).map_err(Error::write))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunked_buffer_is_encoded_as_a_single_cbor_byte_string() {
        let written: Vec<u8> = (0..5 * CHUNK_BYTES + 7).map(|at| at as u8).collect();
        let whole = minicbor::to_vec(minicbor::bytes::ByteVec::from(written.clone())).unwrap();
        for write_size in [100, CHUNK_BYTES, written.len()] {
            let mut pauses = 0;
            let fill = |sink: &mut Sink<_>| {
                written.chunks(write_size).for_each(|bytes| sink.write_all(bytes).unwrap());
            };
            let chunks = ChunkedBuffer::from_writer(fill, || pauses += 1);
            assert!(minicbor::to_vec(&chunks).unwrap() == whole, "{write_size} bytes at a time");
            assert!(chunks.chunks.iter().all(|chunk| chunk.capacity() == CHUNK_BYTES), "nothing was moved");
            assert_eq!(pauses, 5, "{write_size} bytes at a time");
        }
        // 0x40 is the CBOR encoding of an empty byte string.
        assert_eq!(minicbor::to_vec(ChunkedBuffer::default()).unwrap(), [0x40]);
    }
}
