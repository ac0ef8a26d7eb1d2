//! Makes the HTTP/2 connections of a port take turns at reading.
//!
//! h2 parses everything that a socket holds, and hyper then spawns a task for each call. A call of 40 bytes
//! takes kilobytes before its service can refuse it, and h2 keeps tables of the largest burst for as long as
//! the connection. So a connection reads only a little in each *turn*, which is one poll of its task. The
//! calls that it has read start before its next turn, and the rest of a burst waits in the socket.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use futures_util::{FutureExt, future::lazy};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::threads::backlog::Backlog;

/// The bytes that a connection reads in an ordinary turn: at most some hundred calls.
const TURN_BYTES: usize = 16 << 10;

/// The bytes that a connection reads while [`UNSTARTED_MAX`] calls wait for their start. It is not zero, so
/// that a flood on other connections never shuts out a release or a heartbeat.
const SHORT_TURN_BYTES: usize = 256;

/// Turns that bring no new call are in the middle of a large message, and double up to this size.
const LONG_TURN_BYTES: usize = 64 << 10;

const UNSTARTED_MAX: usize = 2_048;

/// The calls of this process that have been read, and whose tasks have not run yet.
static UNSTARTED: AtomicUsize = AtomicUsize::new(0);

/// The current turn of one connection. Only the connection's task uses it, so the atomics never race.
pub struct Turn {
    is_limited: bool,
    bytes: AtomicUsize,
    bytes_left: AtomicUsize,
    has_new_call: AtomicBool,
}

impl Turn {
    /// Creates the state of a connection. Unless `is_limited`, each turn reads all that has arrived.
    pub fn new(is_limited: bool) -> Arc<Turn> {
        Arc::new(Turn {
            is_limited,
            bytes: AtomicUsize::new(usize::MAX),
            bytes_left: AtomicUsize::new(usize::MAX),
            has_new_call: AtomicBool::new(false),
        })
    }

    /// Polls the future that serves the connection, with a new turn each time.
    pub async fn drive<F: Future>(&self, mut serving: Pin<&mut F>) -> F::Output {
        let mut backlog = Backlog::default();
        poll_fn(|context| {
            self.begin();
            let ended = serving.as_mut().poll(context);
            if self.bytes_left.load(Relaxed) == 0 {
                backlog.extend(self.bytes.load(Relaxed));
                // Continue after the thread's other tasks.
                context.waker().wake_by_ref();
            } else {
                backlog.end();
            }
            ended
        })
        .await
    }

    fn begin(&self) {
        let bytes = if !self.is_limited {
            usize::MAX
        } else if self.bytes_left.load(Relaxed) == 0 && !self.has_new_call.load(Relaxed) {
            LONG_TURN_BYTES.min(2 * self.bytes.load(Relaxed))
        } else if UNSTARTED.load(Relaxed) < UNSTARTED_MAX {
            TURN_BYTES
        } else {
            SHORT_TURN_BYTES
        };
        self.bytes.store(bytes, Relaxed);
        self.bytes_left.store(bytes, Relaxed);
        self.has_new_call.store(false, Relaxed);
    }

    /// Counts a call that the connection has read, until its `response` is first polled.
    pub fn count_call<F: Future>(&self, response: F) -> impl Future<Output = F::Output> + use<F> {
        self.has_new_call.store(true, Relaxed);
        let unstarted = self.is_limited.then(UnstartedCall::new);
        lazy(move |_| {
            drop(unstarted);
            response
        })
        .flatten()
    }
}

/// Counts in [`UNSTARTED`] until it is dropped.
struct UnstartedCall;

impl UnstartedCall {
    fn new() -> UnstartedCall {
        UNSTARTED.fetch_add(1, Relaxed);
        UnstartedCall
    }
}

impl Drop for UnstartedCall {
    fn drop(&mut self) {
        UNSTARTED.fetch_sub(1, Relaxed);
    }
}

/// A connection that yields to the thread's other tasks when its turn is used up.
pub struct ReadInTurns<C> {
    connection: C,
    turn: Arc<Turn>,
}

impl<C> ReadInTurns<C> {
    /// Wraps `connection`.
    pub fn new(connection: C, turn: Arc<Turn>) -> ReadInTurns<C> {
        ReadInTurns { connection, turn }
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for ReadInTurns<C> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let ReadInTurns { connection, turn } = self.get_mut();
        let bytes_left = turn.bytes_left.load(Relaxed);
        if bytes_left == 0 {
            // `Turn::drive` wakes the task.
            return Poll::Pending;
        }
        let mut limited = connection.take(bytes_left as u64);
        let read = Pin::new(&mut limited).poll_read(context, buffer);
        turn.bytes_left.store(limited.limit() as usize, Relaxed);
        read
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for ReadInTurns<C> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn a_flooded_connection_lets_its_calls_start_before_it_has_read_everything() {
        let flood = vec![0; 10 * TURN_BYTES];
        let turn = Turn::new(true);
        let mut connection = ReadInTurns::new(&flood[..], turn.clone());
        let bytes_read = Arc::new(AtomicUsize::new(0));
        let call = tokio::spawn({
            let bytes_read = bytes_read.clone();
            async move { bytes_read.load(Relaxed) }
        });
        let read_all = pin!(async {
            while let Ok(read @ 1..) = connection.read(&mut [0; 1_024]).await {
                bytes_read.fetch_add(read, Relaxed);
            }
        });
        turn.drive(read_all).await;
        assert_eq!(bytes_read.load(Relaxed), flood.len());
        assert!(call.await.unwrap() < flood.len());
    }
}
