//! How messages become bytes: as in tonic's own codec, with buffers of a size that fits them.

use std::marker::PhantomData;

use bytes::BufMut;
use prost::Message;
use tonic::{
    Status,
    codec::{BufferSettings, Codec, EncodeBuf, Encoder},
};
use tonic_prost::ProstDecoder;

/// What a call's buffers begin with: a request for a permit and its answer fit. By default it would be 8 KiB each way, which is most
/// of what an open call takes, and with hundreds of them more than the processor's caches have.
const BUFFER_BYTES: usize = 256;

/// Messages of a stream that are ready together go out together, up to so many bytes. As by default.
const TOGETHER_BYTES: usize = 32 << 10;

/// The codec of the generated clients and servers.
pub struct SmallBuffers<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBuffers<T, U> {
    fn default() -> Self {
        SmallBuffers(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for SmallBuffers<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = RoomyEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> RoomyEncoder<T> {
        RoomyEncoder { last_length: BUFFER_BYTES, message: PhantomData }
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstDecoder::new(settings())
    }
}

/// Encodes into a `Vec` as long as the previous message, and copies that. prost writes numbers byte by byte, and tonic's buffer
/// calls `memcpy` for each byte.
pub struct RoomyEncoder<T> {
    last_length: usize,
    message: PhantomData<T>,
}

impl<T: Message> Encoder for RoomyEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let mut bytes = Vec::with_capacity(self.last_length);
        // `encode` would compute the length first, which is much of its work.
        message.encode_raw(&mut bytes);
        buffer.put_slice(&bytes);
        self.last_length = bytes.len();
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        settings()
    }
}

fn settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, TOGETHER_BYTES)
}
