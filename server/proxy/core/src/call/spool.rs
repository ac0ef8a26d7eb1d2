//! Buffers a large request body in an anonymous temporary file as it arrives.
//!
//! The proxy reads every upload immediately, even before its call has a permit. This lets it notice when the
//! caller hangs up, keeps waiting uploads from filling an HTTP/2 connection's flow-control window, and allows
//! retries. A call that has its permit reads the file as it grows.

use std::{
    env,
    fs::{DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, FileExt},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::stream;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::{
    sync::{Notify, watch},
    task::spawn_blocking,
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;
use tollgate_net::{BoxError, open_files::Descriptor};

use super::upload::{body_aborted, no_room};
use crate::parts::{
    body::{Body, Buffered},
    capacity::Reservation,
    leaks::{self, TokenScanner},
    proxy_error::ProxyError,
    reason::Reason,
};

/// How many bytes are read from the file at a time.
const READ_BYTES: u64 = 128 << 10;

/// Each temporary file counts as at least this many bytes against the disk space for uploads, which bounds
/// the number of open files.
pub(super) const FILE_BYTES_MIN: u64 = 512 << 10;

/// An upload in a temporary file. One task writes it, and each try of the call reads it from the start.
#[derive(Clone)]
pub struct Spool {
    file: Arc<File>,
    progress: watch::Receiver<Progress>,
    /// Notified when a reader needs the body, which ends the writer's initial delay.
    is_wanted: Arc<Notify>,
    /// The task that fills the file. Dropping the last clone of the spool aborts it and releases the reserved
    /// disk space.
    _writer: Arc<AbortOnDropHandle<Reservation>>,
    _descriptor: Arc<Descriptor>,
}

#[derive(Clone, Default)]
struct Progress {
    /// How many bytes at the start of the file may be sent to the vendor.
    readable: u64,
    /// Set when the upload ends: its trailers if it is complete, or the error if it failed.
    end: Option<Result<Option<HeaderMap>, ProxyError>>,
}

/// Creates a file in `directory`, or else in the system's temporary directory.
pub fn create_file(directory: &Path) -> io::Result<File> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created
        .and_then(|()| tempfile::tempfile_in(directory))
        .or_else(|_| tempfile::tempfile_in(env::temp_dir()))
}

impl Spool {
    /// Starts to copy the request body into `file`, after `delay` or as soon as the body is to be sent to the
    /// vendor. The delay holds back `100 Continue`, so that a caller need not upload the body of a call that
    /// is rejected immediately.
    pub fn start(
        body: Buffered,
        file: File,
        descriptor: Descriptor,
        mut space: Reservation,
        delay: Duration,
    ) -> Spool {
        let file = Arc::new(file);
        let is_wanted = Arc::new(Notify::new());
        let (sender, progress) = watch::channel(Progress::default());
        let writer_file = file.clone();
        let writer_is_wanted = is_wanted.clone();
        let writer = tokio::spawn(async move {
            if !delay.is_zero() {
                let _ = timeout(delay, writer_is_wanted.notified()).await;
            }
            let end = copy(body, &writer_file, &mut space, &sender).await;
            sender.send_modify(|progress| progress.end = Some(end));
            // Return the disk space reservation as the task's result, so that it is held until the spool is
            // dropped.
            space
        });
        Spool {
            file,
            progress,
            is_wanted,
            _writer: Arc::new(AbortOnDropHandle::new(writer)),
            _descriptor: Arc::new(descriptor),
        }
    }

    /// The error that prevents sending the body, if the upload has already failed.
    pub fn failure(&self) -> Option<ProxyError> {
        self.progress.borrow().end.clone()?.err()
    }

    /// Whether the whole body is in the file.
    pub fn is_complete(&self) -> bool {
        matches!(self.progress.borrow().end, Some(Ok(_)))
    }

    /// Returns a stream of the body from its start, which waits for data that has not arrived yet.
    pub fn read(&self) -> Body {
        self.is_wanted.notify_one();

        // The stream's state is the spool and the next offset, or `None` after the trailers.
        let frames = stream::try_unfold(Some((self.clone(), 0)), |state| async move {
            let Some((mut spool, offset)) = state else { return Ok(None) };
            let has_progressed = |progress: &Progress| progress.readable > offset || progress.end.is_some();
            let Progress { readable, end } = spool.progress.wait_for(has_progressed).await?.clone();
            let trailers = match end {
                Some(outcome) => outcome.map_err(|error| error.message)?,
                None => None,
            };
            // Without new bytes, the wait has ended because the upload is complete.
            if readable == offset {
                return Ok::<_, BoxError>(trailers.map(|trailers| (Frame::trailers(trailers), None)));
            }
            let length = (readable - offset).min(READ_BYTES);
            let data = read_at(spool.file.clone(), offset, length).await?;
            let next_state = Some((spool, offset + length));
            Ok(Some((Frame::data(data), next_state)))
        });
        StreamBody::new(frames).boxed_unsync()
    }
}

/// Writes the body to the file, and returns its trailers. Grows the disk reservation `space` as needed. Fails
/// if the body contains a Tollgate token, which the vendor must not see.
async fn copy(
    mut body: Buffered,
    file: &Arc<File>,
    space: &mut Reservation,
    progress: &watch::Sender<Progress>,
) -> Result<Option<HeaderMap>, ProxyError> {
    let mut written = 0;
    let mut scanner = TokenScanner::default();
    let trailers = loop {
        let Some(frame) = body.frame().await.transpose().map_err(|_| body_aborted())? else { break None };
        let data = match frame.into_data() {
            Ok(data) => data,
            Err(last_frame) => break last_frame.into_trailers().ok(),
        };
        if scanner.finds_token(&data) {
            return Err(leaks::misplaced("body"));
        }
        let offset = written;
        written += data.len() as u64;
        if !space.try_grow_to(written) {
            return Err(no_room());
        }
        write_at(file.clone(), offset, data).await?;

        // Hold back trailing bytes that may begin a Tollgate token, so that no part of such a token reaches
        // the vendor.
        progress.send_modify(|progress| progress.readable = written - scanner.undecided_bytes() as u64);
    };
    if let Some(trailers) = &trailers {
        leaks::check_trailers(trailers)?;
    }
    progress.send_modify(|progress| progress.readable = written);
    Ok(trailers)
}

async fn read_at(file: Arc<File>, offset: u64, length: u64) -> Result<Bytes, BoxError> {
    let task = spawn_blocking(move || {
        let mut data = vec![0; length as usize];
        file.read_exact_at(&mut data, offset).map(|()| Bytes::from(data))
    });
    Ok(task.await??)
}

async fn write_at(file: Arc<File>, offset: u64, data: Bytes) -> Result<(), ProxyError> {
    let task = spawn_blocking(move || file.write_all_at(&data, offset));
    let stored = task.await.unwrap_or_else(|error| Err(error.into()));
    stored.map_err(|error| {
        ProxyError::unavailable(Reason::Overloaded, format!("the upload cannot be stored: {error}"))
    })
}
