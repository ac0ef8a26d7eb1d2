//! A connection that may be encrypted.
//!
//! On a TLS port, the first read or write peeks at the client's first byte, and completes the handshake if
//! that byte starts one. From then on, reads and writes go straight to the plain or the encrypted stream.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::{Accept, TlsAcceptor, server::TlsStream};
use tracing::debug;

use super::{live::LiveTls, peer::dns_names};

/// The first byte of every TLS connection: the head of a handshake record (RFC 8446, 5.1). No HTTP request
/// begins with it.
const HANDSHAKE: u8 = 0x16;

/// How a client opened its connection to a TLS port.
#[derive(Debug)]
pub enum TlsStatus {
    /// TLS with a valid client certificate, which has these DNS names.
    Certificate(Vec<String>),
    /// TLS without a client certificate.
    Encrypted,
    /// Plain text on a port that requires TLS. Every request must be refused with an explanation.
    LacksTls,
}

/// A TCP connection with optional TLS. On a TLS port, the client's first byte decides whether TLS is used.
pub struct MaybeTls {
    state: State,
    status: Arc<OnceLock<TlsStatus>>,
}

enum State {
    Plain(TcpStream),
    AwaitingFirstByte(TcpStream, Arc<LiveTls>),
    Handshake(Box<Accept<TcpStream>>, Arc<LiveTls>),
    Encrypted(Box<TlsStream<TcpStream>>),
    Failed,
}

impl MaybeTls {
    /// Wraps a new connection. `tls` is the port's TLS configuration, if it has one.
    pub fn new(tcp: TcpStream, tls: Option<Arc<LiveTls>>) -> MaybeTls {
        let state = match tls {
            Some(tls) => State::AwaitingFirstByte(tcp, tls),
            None => State::Plain(tcp),
        };
        MaybeTls { state, status: Arc::default() }
    }

    /// Returns a shared cell that says how the client opened the connection: with TLS, with a client
    /// certificate, or without the required TLS. The cell is set after the first read and any handshake. It
    /// stays empty for plain text on a port that allows plain text.
    pub fn shared_status(&self) -> Arc<OnceLock<TlsStatus>> {
        self.status.clone()
    }

    /// Detects whether the client uses TLS, and if so completes the handshake.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match &mut self.state {
                State::Plain(_) | State::Encrypted(_) => return Poll::Ready(Ok(())),
                State::Failed => return Poll::Ready(Err(ErrorKind::NotConnected.into())),
                State::AwaitingFirstByte(tcp, _) => {
                    let mut first = [HANDSHAKE];
                    // At EOF the peek leaves `first` unchanged, and the handshake then reports the EOF.
                    ready!(tcp.poll_peek(context, &mut ReadBuf::new(&mut first)))?;
                    self.choose_transport(first[0]);
                }
                State::Handshake(accept, tls) => match ready!(Pin::new(accept.as_mut()).poll(context)) {
                    Ok(stream) => {
                        let _ = self.status.set(status_after_handshake(&stream));
                        self.state = State::Encrypted(Box::new(stream));
                    }
                    Err(error) => {
                        // Do not count EOF as a failure: load balancer probes connect and disconnect without
                        // a handshake.
                        if error.kind() != ErrorKind::UnexpectedEof {
                            tls.count_failure();
                        }
                        debug!(%error, "a TLS handshake failed");
                        self.state = State::Failed;
                        return Poll::Ready(Err(error));
                    }
                },
            }
        }
    }

    /// Starts the TLS handshake if the client's first byte asks for it, and otherwise uses plain text.
    fn choose_transport(&mut self, first_byte: u8) {
        // Move the socket out of the state. `Failed` is only a placeholder until the next state is assigned.
        let State::AwaitingFirstByte(tcp, tls) = std::mem::replace(&mut self.state, State::Failed) else {
            unreachable!("it was new a moment ago")
        };
        if first_byte == HANDSHAKE {
            let acceptor = TlsAcceptor::from(tls.current().server.clone());
            self.state = State::Handshake(Box::new(acceptor.accept(tcp)), tls);
            return;
        }
        // Keep the connection even if TLS is required, so that its requests get a helpful error.
        if !tls.accepts_plaintext() {
            tls.count_failure();
            let _ = self.status.set(TlsStatus::LacksTls);
        }
        self.state = State::Plain(tcp);
    }
}

fn status_after_handshake(stream: &TlsStream<TcpStream>) -> TlsStatus {
    let (_tcp, session) = stream.get_ref();
    match session.peer_certificates().and_then(|chain| chain.first()) {
        Some(certificate) => TlsStatus::Certificate(dns_names(certificate)),
        None => TlsStatus::Encrypted,
    }
}

impl AsyncRead for MaybeTls {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?;
        match &mut self.state {
            State::Plain(tcp) => Pin::new(tcp).poll_read(context, buffer),
            State::Encrypted(tls) => Pin::new(tls.as_mut()).poll_read(context, buffer),
            _ => Poll::Ready(Err(ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncWrite for MaybeTls {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?;
        match &mut self.state {
            State::Plain(tcp) => Pin::new(tcp).poll_write(context, bytes),
            State::Encrypted(tls) => Pin::new(tls.as_mut()).poll_write(context, bytes),
            _ => Poll::Ready(Err(ErrorKind::NotConnected.into())),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?;
        match &mut self.state {
            State::Plain(tcp) => Pin::new(tcp).poll_write_vectored(context, slices),
            State::Encrypted(tls) => Pin::new(tls.as_mut()).poll_write_vectored(context, slices),
            _ => Poll::Ready(Err(ErrorKind::NotConnected.into())),
        }
    }

    /// Always true. The TLS stream supports vectored writes too, by gathering the slices in its own buffer.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Plain(tcp) => Pin::new(tcp).poll_flush(context),
            State::Encrypted(tls) => Pin::new(tls.as_mut()).poll_flush(context),
            // Before the handshake completes, there is nothing to flush.
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Plain(tcp) | State::AwaitingFirstByte(tcp, _) => Pin::new(tcp).poll_shutdown(context),
            State::Encrypted(tls) => Pin::new(tls.as_mut()).poll_shutdown(context),
            _ => Poll::Ready(Ok(())),
        }
    }
}
