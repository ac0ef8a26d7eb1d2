//! Percent-encodes the characters of a request target that hyper refuses, and that curl, Go and nginx allow.
//!
//! A Salesforce query such as `?q=Amount>5` is an example. hyper has no setting for this, so the bytes are
//! changed before it reads them. `Framing` finds the bytes to escape. A read that has none goes straight to
//! hyper. Any other read is escaped into a queue, which hyper reads first.

mod framing;

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use self::framing::Framing;

/// Wraps a client's stream, and percent-encodes the request targets (path and query) that are read from it.
pub struct EscapeTargets<S> {
    stream: S,
    framing: Framing,
    /// Escaped bytes that hyper has not read yet.
    escaped: VecDeque<u8>,
}

impl<S> EscapeTargets<S> {
    /// Wraps a stream. If `is_enabled` is false, all bytes pass unchanged.
    pub fn new(stream: S, is_enabled: bool) -> EscapeTargets<S> {
        let mut framing = Framing::new();
        if !is_enabled {
            framing.stop();
        }
        EscapeTargets { stream, framing, escaped: VecDeque::new() }
    }
}

impl<S: AsyncRead + Unpin> EscapeTargets<S> {
    /// Peeks at the first bytes, and returns whether they rule out HTTP/2. Returns false if escaping is
    /// disabled.
    pub async fn is_http1(&mut self) -> bool {
        if self.framing.is_stopped() {
            return false;
        }
        // Read three bytes, because an HTTP/2 connection starts with `PRI`.
        let mut start = [0; 3];
        // Ignore a read error: hyper sees the end of the stream on its next read.
        let Ok(length) = self.stream.read(&mut start).await else {
            self.framing.stop();
            return false;
        };
        // hyper must still get these bytes, even if none needs escaping.
        let positions = self.framing.scan(&start[..length]);
        self.buffer_escaped(&start[..length], positions);
        !b"PRI".starts_with(&start[..length])
    }

    /// Moves as many escaped bytes into `buffer` as fit.
    fn deliver_escaped(&mut self, buffer: &mut ReadBuf<'_>) {
        if !self.escaped.is_empty() {
            let length = self.escaped.len().min(buffer.remaining());
            buffer.put_slice(&self.escaped.make_contiguous()[..length]);
            self.escaped.drain(..length);
        }
    }

    /// Buffers bytes for hyper to read, and percent-encodes those at `positions`, which must be sorted.
    fn buffer_escaped(&mut self, read: &[u8], positions: Vec<usize>) {
        let mut positions = positions.into_iter().peekable();
        for (position, byte) in read.iter().enumerate() {
            match positions.next_if_eq(&position) {
                Some(_) => self.escaped.extend(format!("%{byte:02X}").bytes()),
                None => self.escaped.push_back(*byte),
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for EscapeTargets<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        loop {
            this.deliver_escaped(buffer);
            let raw_start = buffer.filled().len();
            if buffer.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            let read = Pin::new(&mut this.stream).poll_read(context, buffer)?;
            let has_delivered_nothing = raw_start == start;
            if read.is_pending() && has_delivered_nothing {
                return Poll::Pending;
            }
            let raw = &buffer.filled()[raw_start..];
            let positions = this.framing.scan(raw);
            if positions.is_empty() {
                return Poll::Ready(Ok(()));
            }
            this.buffer_escaped(raw, positions);
            // Take the raw bytes back. The next iteration delivers their escaped form.
            buffer.set_filled(raw_start);
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for EscapeTargets<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `$` stands for `>` where it must be escaped.
    const CONNECTIONS: [&str; 4] = [
        // Three requests. A header, and a body that looks like a request, stay unchanged.
        "GET /q?a$1 HTTP/1.1\r\nx: a>b\r\n\r\n\r\n\
         POST /$ HTTP/1.1\r\nContent-Length: 19\r\n\r\nGET /> HTTP/1.1\r\n\r\n\
         GET /$ HTTP/1.1\n\n",
        // A chunked body stays unchanged, with its trailer. Its 10-byte chunk contains what looks like the
        // end of the body.
        "POST / HTTP/1.1\r\ncontent-length: 1\r\nTransfer-Encoding: chunked\r\n\r\n\
         A;x=>\r\n\r\n0\r\n\r\n/>>\r\n0\r\nt: >\r\n\r\n\
         GET /$ HTTP/1.1\r\n\r\n",
        // Nothing is escaped after a length that cannot be parsed.
        "POST / HTTP/1.1\r\ncontent-length: 2, 2\r\n\r\n>>GET /> HTTP/1.1\r\n\r\n",
        // Nothing is escaped in HTTP/2.
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n>\n\n>",
    ];

    #[tokio::test]
    async fn escaping_changes_only_the_request_url_regardless_of_the_read_buffer_size() {
        for (connection, read_size) in CONNECTIONS
            .iter()
            .flat_map(|connection| [1, 2, 3, 7, 1_000].map(|read_size| (connection, read_size)))
        {
            let sent = connection.replace('$', ">");
            let is_enabled = true;
            let mut stream = EscapeTargets::new(sent.as_bytes(), is_enabled);
            let mut buffer = vec![0; read_size];
            let mut read = Vec::new();
            assert_eq!(stream.is_http1().await, !sent.starts_with("PRI"));
            while let length @ 1.. = stream.read(&mut buffer).await.unwrap() {
                read.extend(&buffer[..length]);
            }
            assert_eq!(String::from_utf8(read).unwrap(), connection.replace('$', "%3E"));
        }
    }
}
