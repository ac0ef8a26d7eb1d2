//! A socket wrapper that lets a client read the response even after the server has stopped reading the
//! request.
//!
//! A server may reject an upload immediately and close the connection. hyper gives up at the first failed
//! write, so the response would be lost. This wrapper reports such writes as successful, so that hyper goes
//! on to read any response.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use rustix::io::Errno;

/// A stream that ignores the errors of writing to a closed connection.
pub struct Socket<S>(pub S);

impl<S: Connection> Connection for Socket<S> {
    fn connected(&self) -> Connected {
        self.0.connected()
    }
}

/// Replaces the error of writing to a closed connection with the result of a complete write.
fn ok_if_closed<T>(written: Poll<io::Result<T>>, complete: impl FnOnce() -> T) -> Poll<io::Result<T>> {
    match written {
        Poll::Ready(Err(error)) if is_closed(&error) => Poll::Ready(Ok(complete())),
        other => other,
    }
}

/// Whether a write has failed because the peer has closed the connection. macOS has two more errors for that.
fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
        || matches!(Errno::from_io_error(error), Some(Errno::NOTCONN | Errno::PROTOTYPE))
}

impl<S: Read + Unpin> Read for Socket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: Write + Unpin> Write for Socket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ok_if_closed(Pin::new(&mut self.0).poll_write(context, bytes), || bytes.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let total_bytes = || slices.iter().map(|slice| slice.len()).sum();
        ok_if_closed(Pin::new(&mut self.0).poll_write_vectored(context, slices), total_bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ok_if_closed(Pin::new(&mut self.0).poll_flush(context), || ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
