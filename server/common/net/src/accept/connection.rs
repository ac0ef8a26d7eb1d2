//! An accepted connection, with optional TLS and a deadline for the client's first bytes.

use std::{
    io::{self, ErrorKind, IoSlice},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Sleep, sleep},
};
use tracing::debug;

use super::{Accepted, ConnectionSlot, RemotePeer, TokenSlot};
use crate::tls::{LiveTls, MaybeTls};

/// How long a new client may take for the TLS handshake, the HTTP/2 connection preface and the header of the
/// first frame. Even satellite links need less than 3 s.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The first bytes that every HTTP/2 client sends.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// How many bytes a new HTTP/2 client must send before its deadline: the preface and the 9-byte header of the
/// SETTINGS frame that follows it (RFC 9113, 3.4). From then on, keep-alive pings detect a dead connection.
const HANDSHAKE_BYTES: usize = PREFACE.len() + 9;

/// An accepted connection. Reads fail if the client does not finish its TLS and HTTP/2 handshakes within
/// `HANDSHAKE_TIMEOUT`.
pub struct Connection {
    stream: MaybeTls,
    from: SocketAddr,
    /// The progress of the client's handshake. `None` once the deadline no longer applies.
    handshake: Option<Handshake>,
    /// Records which access token the connection counts against.
    token_slot: Arc<TokenSlot>,
    /// Whether the connection is closing because its access token has too many connections. It is set when
    /// the error response is written, and makes all later reads return EOF.
    is_closing: bool,
    /// Counts the connection against the port's limits until it is dropped.
    _connection_slot: ConnectionSlot,
}

/// Tracks how much of the HTTP/2 preface has arrived, and its deadline.
struct Handshake {
    received: usize,
    deadline: Pin<Box<Sleep>>,
}

impl Connection {
    /// Registers the socket with the current thread's runtime. If `tls` is set, the connection is encrypted.
    pub fn open(accepted: Accepted, tls: Option<Arc<LiveTls>>) -> io::Result<Connection> {
        let Accepted { tcp, from, connection_slot, token_slot } = accepted;
        let tcp = TcpStream::from_std(tcp)?;
        if let Err(error) = tcp.set_nodelay(true) {
            debug!(%error, "TCP_NODELAY cannot be set");
        }
        let handshake = Handshake { received: 0, deadline: Box::pin(sleep(HANDSHAKE_TIMEOUT)) };
        let stream = MaybeTls::new(tcp, tls);
        Ok(Connection {
            stream,
            from,
            handshake: Some(handshake),
            token_slot,
            is_closing: false,
            _connection_slot: connection_slot,
        })
    }

    /// Returns the client's address, TLS status and other connection details, which are attached to each of
    /// its requests.
    pub fn remote_peer(&self) -> RemotePeer {
        RemotePeer {
            address: self.from,
            tls_status: self.stream.shared_status(),
            token_slot: self.token_slot.clone(),
            disconnection: Arc::default(),
        }
    }

    /// Starts closing the connection if the client's access token has too many connections. It is called
    /// before each write to the socket, so the connection closes only once the error response is being
    /// written.
    fn close_if_token_is_over_limit(&mut self, context: &mut Context<'_>) {
        if !self.is_closing && self.token_slot.is_refused() {
            self.is_closing = true;
            // Make the HTTP library read again, so that it sees the EOF.
            context.waker().wake_by_ref();
        }
    }
}

impl Handshake {
    /// Checks newly received bytes against the HTTP/2 preface. Returns true if the preface is complete, or if
    /// the client does not speak HTTP/2. For an HTTP/1 client, the HTTP library enforces its own deadline for
    /// the request head.
    fn advance(&mut self, bytes: &[u8]) -> bool {
        let expected = PREFACE.get(self.received..).unwrap_or_default();
        let is_preface = bytes.iter().zip(expected).all(|(byte, expected)| byte == expected);
        self.received += bytes.len();
        !is_preface || self.received >= HANDSHAKE_BYTES
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.is_closing {
            // Report EOF, so that the HTTP library closes the connection.
            return Poll::Ready(Ok(()));
        }
        let filled_before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        let Some(handshake) = &mut this.handshake else { return read };
        let is_handshake_over = handshake.advance(&buffer.filled()[filled_before..]);
        if is_handshake_over {
            this.handshake = None;
        } else if read.is_pending() {
            // `ready!` returns `Pending` until the deadline has passed.
            ready!(handshake.deadline.as_mut().poll(context));
            let problem = "the client did not complete its handshake in time";
            return Poll::Ready(Err(io::Error::new(ErrorKind::TimedOut, problem)));
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.close_if_token_is_over_limit(context);
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.close_if_token_is_over_limit(context);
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
