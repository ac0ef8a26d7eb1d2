//! The protobuf codec of the generated gRPC clients and servers. It produces the same bytes as tonic's
//! default codec, but starts each call with smaller buffers and encodes faster.

use std::marker::PhantomData;

use bytes::BufMut;
use prost::Message;
use tonic::{
    Status,
    codec::{BufferSettings, Codec, EncodeBuf, Encoder},
};
use tonic_prost::ProstDecoder;

/// The initial size of a call's send and receive buffers, enough for a permit request or its response. With
/// tonic's default of 8 KiB, the buffers are most of a call's memory, and hundreds of concurrent calls
/// overflow the CPU caches.
const INITIAL_BUFFER_BYTES: usize = 256;

/// A stream batches the messages that are ready, and sends the batch once it reaches this size. This is
/// tonic's default.
const STREAM_BATCH_BYTES: usize = 32 << 10;

/// A codec that encodes messages of type `T` and decodes messages of type `U`.
pub struct SmallBuffers<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBuffers<T, U> {
    fn default() -> Self {
        SmallBuffers(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for SmallBuffers<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = VecEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> VecEncoder<T> {
        VecEncoder { last_length: INITIAL_BUFFER_BYTES, message: PhantomData }
    }

    fn decoder(&mut self) -> ProstDecoder<U> {
        ProstDecoder::new(settings())
    }
}

/// Encodes each message into a temporary `Vec`, and then copies it to tonic's buffer. Encoding directly into
/// that buffer is slower, because prost writes numbers byte by byte and the buffer calls `memcpy` for each
/// write.
pub struct VecEncoder<T> {
    /// The length of the previous message, which is the initial capacity for the next message.
    last_length: usize,
    message: PhantomData<T>,
}

impl<T: Message> Encoder for VecEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let mut bytes = Vec::with_capacity(self.last_length);
        // Unlike `encode`, `encode_raw` skips the costly pass that computes the message's length.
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
    BufferSettings::new(INITIAL_BUFFER_BYTES, STREAM_BATCH_BYTES)
}
