//! Bodies that are read before the program asks for them.
//!
//! A response holds its slots until its body has ended. Without read-ahead, a program that collects many responses before it
//! reads any would hold all slots for calls that the vendor has finished, and would block its own later calls.

use std::{
    error::Error,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
};
use tokio_util::task::AbortOnDropHandle;

/// The maximum number of bytes of a body that are buffered before the program reads them.
const AHEAD_BYTES_MAX: usize = 1 << 20;

type FrameResult = Result<Frame<Bytes>, Box<dyn Error + Send + Sync>>;

/// A body that a background task reads into a bounded buffer.
pub(crate) struct ReadAhead {
    /// The buffered frames, each with its share of the buffer's capacity. `None` marks the end of the body.
    frames: mpsc::UnboundedReceiver<(Option<FrameResult>, OwnedSemaphorePermit)>,
    /// The number of bytes that the program has yet to read, if the body's length is known.
    left: Option<u64>,
    has_ended: bool,
    _reading: AbortOnDropHandle<()>,
}

impl ReadAhead {
    pub(crate) fn of<B>(mut body: B, runtime: &Handle) -> ReadAhead
    where
        B: Body<Data = Bytes, Error = Box<dyn Error + Send + Sync>> + Unpin + Send + 'static,
    {
        let (sender, frames) = mpsc::unbounded_channel();
        let (left, room) = (body.size_hint().exact(), Arc::new(Semaphore::new(AHEAD_BYTES_MAX)));
        let reading = runtime.spawn(async move {
            loop {
                let read = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
                let frame = read.as_ref().and_then(|read| read.as_ref().ok());
                let is_last = frame.is_none();
                let bytes = frame.and_then(Frame::data_ref).map_or(0, Bytes::len).min(AHEAD_BYTES_MAX);
                let Ok(taken) = room.clone().acquire_many_owned(bytes as u32).await else { return };
                if sender.send((read, taken)).is_err() || is_last {
                    return;
                }
            }
        });
        ReadAhead { frames, left, has_ended: false, _reading: AbortOnDropHandle::new(reading) }
    }
}

impl Body for ReadAhead {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<FrameResult>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let cut = || Some(Err("the runtime that made the call ended before its response did".into()));
        let read = ready!(self.frames.poll_recv(context)).map_or_else(cut, |(read, _)| read);
        match &read {
            Some(Ok(frame)) => {
                let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
                self.left = self.left.map(|left| left.saturating_sub(bytes));
            }
            _ => self.has_ended = true,
        }
        Poll::Ready(read)
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map(SizeHint::with_exact).unwrap_or_default()
    }
}
