//! The body of a request. A small body is buffered in memory, and a large body is written to a [`Spool`], a
//! temporary file. If it is too large even for that, or no file can be created, it stays unread on the
//! caller's connection until it is sent.
//!
//! Memory and disk space come from shared budgets, the "capacities". `reserve(0)` starts an empty
//! reservation, and `try_grow_to` grows it.

use std::{mem, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt;
use tokio::time::Instant;
use tollgate_net::open_files::{Descriptor, Purpose};
use tollgate_vendors::{
    route::{self, Match},
    usage::{Prompt, PromptReader, UsageForm},
};
use tracing::warn;

use super::spool::{self, Spool};
use crate::{
    parts::{
        body::{Body, Buffered, WITH_HEAD_BYTES_MAX},
        capacity::Reservation,
        headers::{expects_continue, media_type},
        leaks,
        proxy_error::ProxyError,
        reason::Reason,
    },
    state::context::Context,
};

/// The largest body that is buffered in memory if the proxy need not inspect it.
const SMALL_BYTES: usize = 64 << 10;

/// The largest LLM prompt or batch that is buffered in memory. A larger one is written to disk.
const PROMPT_BYTES: usize = 4 << 20;

/// A request body whose declared length exceeds this is not stored on disk. The proxy reads it only once the
/// call has a permit.
///
/// The caller may disconnect unnoticed while the call waits. That is harmless: a body this large cannot fit
/// in the socket buffers, so the vendor gets an incomplete request.
const SPOOL_BYTES_MAX: u64 = 1 << 30;

/// The timeout for receiving a whole small body, or the next chunk of a large body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A body without a declared length is written to disk like a large body, if it has not ended within this
/// time.
const STREAM_AFTER: Duration = Duration::from_millis(100);

/// How long to delay `100 Continue`, so that a caller need not upload the body of a call that is rejected
/// immediately. curl uploads anyway after a second.
const CONTINUE_AFTER: Duration = Duration::from_millis(500);

pub struct Upload {
    content: Content,
    /// The declared length of the body, or else the number of bytes read so far.
    pub length: u64,
    /// The LLM prompt in a body that is on disk.
    spooled_prompt: Option<Box<Prompt>>,
}

enum Content {
    Whole(Buffered),
    Spooled(Spool),
    /// A body that is streamed from the caller's connection, and so can be sent only once.
    Unread(Buffered),
}

/// Decides how many bytes of a body are buffered, and from which memory budget. Bodies that the proxy must
/// inspect get more room.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BufferKind {
    /// For a body that is only forwarded, or a short LLM prompt.
    Small,
    /// For a body from which the route takes a value.
    ReadByRoute,
    /// For an LLM prompt that may be long, or a large batch.
    PromptOrBatch,
}

impl BufferKind {
    fn choose(route: &Match, length: Option<u64>) -> BufferKind {
        let is_too_large_for_routes = length.is_some_and(|length| length > route::BODY_BYTES_MAX as u64);
        let is_small = length.is_some_and(|length| length <= SMALL_BYTES as u64);
        let is_batch = route.settings.batch == Some(true);
        // `usage` says how the vendor reports LLM tokens, so it marks a route that takes prompts.
        let is_prompt = route.settings.usage.is_some();
        if (is_batch && is_too_large_for_routes) || (is_prompt && !is_small) {
            BufferKind::PromptOrBatch
        } else if route.needs_body() && !is_prompt {
            BufferKind::ReadByRoute
        } else {
            BufferKind::Small
        }
    }
}

impl Upload {
    /// Reads a small body into memory, or starts to write a large body to disk. If the body is a form that
    /// contains `callers_token`, removes the token and updates `Content-Length` in `headers`.
    pub async fn read(
        context: &Context,
        body: Body,
        headers: &mut HeaderMap,
        callers_token: Option<&str>,
        route: &Match,
    ) -> Result<Upload, ProxyError> {
        let length = body.size_hint().exact();
        let capacities = &context.capacities;
        let buffer = BufferKind::choose(route, length);
        let (bytes_max, capacity) = match buffer {
            BufferKind::Small => (SMALL_BYTES, &capacities.small_bodies),
            BufferKind::ReadByRoute => (route::BODY_BYTES_MAX, &capacities.routed_bodies),
            BufferKind::PromptOrBatch => (PROMPT_BYTES, &capacities.prompts),
        };

        // Try to read the whole body into memory.
        let may_be_stream = length.is_none() && buffer == BufferKind::Small;
        let deadline = Instant::now() + if may_be_stream { STREAM_AFTER } else { READ_TIMEOUT };
        let body = Buffered::read(body, bytes_max, capacity.reserve(0), deadline, READ_TIMEOUT)
            .await
            .map_err(|_| body_aborted())?;
        if body.whole().is_some() {
            return Upload::from_whole_body(body, headers, callers_token, capacity.reserve(0));
        }
        if !may_be_stream && Instant::now() >= deadline {
            let message = "the body of the request did not arrive within 30 s";
            return Err(ProxyError::new(StatusCode::REQUEST_TIMEOUT, Reason::SlowRequest, message));
        }

        // The body is not all in memory, so it goes to disk.
        let has_begun = body.bytes_read() > 0;
        let length = length.unwrap_or(body.bytes_read() as u64);
        // If a body within `bytes_max` was not buffered, memory has run out. Reject the call if its route
        // needs a value from the body, such as a chat channel, because it would otherwise bypass the limits
        // that count by that value.
        if buffer == BufferKind::ReadByRoute && length <= bytes_max as u64 {
            return Err(no_room());
        }
        let delay = if expects_continue(headers) && !has_begun { CONTINUE_AFTER } else { Duration::ZERO };
        Ok(Upload { content: start_spooling(context, body, length, delay)?, length, spooled_prompt: None })
    }

    /// Wraps a fully buffered body. A Tollgate token must not reach the vendor, so this removes the caller's
    /// token from a form, and rejects any other body that contains a token.
    fn from_whole_body(
        mut body: Buffered,
        headers: &mut HeaderMap,
        callers_token: Option<&str>,
        mut memory: Reservation,
    ) -> Result<Upload, ProxyError> {
        if let Some(trailers) = body.trailers() {
            leaks::check_trailers(trailers)?;
        }
        if let Some(data) = body.whole().filter(|data| leaks::has_token(data)) {
            let form =
                form_without_token(data, headers, callers_token).ok_or_else(|| leaks::misplaced("body"))?;
            if !memory.try_grow_to(form.len() as u64) {
                return Err(no_room());
            }
            body.replace(Bytes::from(form), memory);
            headers.insert(header::CONTENT_LENGTH, body.bytes_read().into());
        }
        Ok(Upload { length: body.bytes_read() as u64, content: Content::Whole(body), spooled_prompt: None })
    }

    /// Copies a small body out of its connection's read buffer, so that the buffer can be freed.
    pub fn compact(&mut self, context: &Context) {
        let Content::Whole(body) = &mut self.content else { return };
        let mut memory = context.capacities.small_bodies.reserve(0);
        if let Some(data) = body.whole().filter(|data| data.len() <= WITH_HEAD_BYTES_MAX)
            && memory.try_grow_to(data.len() as u64)
        {
            body.replace(Bytes::copy_from_slice(data), memory);
        }
    }

    /// Measures the LLM prompt in a body that is on disk, and so waits until all of it has arrived.
    pub async fn measure_spooled(&mut self, usage: Arc<UsageForm>) -> Result<(), ProxyError> {
        if matches!(self.content, Content::Spooled(_)) {
            let mut reader = PromptReader::new(usage);
            self.scan(|data| reader.feed(data)).await?;
            self.spooled_prompt = Some(Box::new(reader.finish()));
        }
        Ok(())
    }

    /// Passes a body in memory or on disk to `visit`, piece by piece.
    pub async fn scan(&self, mut visit: impl FnMut(&[u8])) -> Result<(), ProxyError> {
        let Content::Spooled(spool) = &self.content else {
            if let Some(data) = self.data() {
                visit(data);
            }
            return Ok(());
        };
        let mut body = spool.read();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| spool.failure().unwrap_or_else(body_aborted))?;
            if let Some(data) = frame.data_ref() {
                visit(data);
            }
        }
        Ok(())
    }

    /// The body as an LLM prompt.
    pub fn prompt(&self, usage: &Arc<UsageForm>) -> Prompt {
        let Some(data) = self.data() else {
            return self.spooled_prompt.as_deref().cloned().unwrap_or_else(|| Prompt::of_length(self.length));
        };
        let mut reader = PromptReader::new(usage.clone());
        reader.feed(data);
        reader.finish()
    }

    /// The whole body, if it is in memory.
    pub fn data(&self) -> Option<&[u8]> {
        match &self.content {
            Content::Whole(body) => body.whole().map(|data| &data[..]),
            Content::Spooled(_) | Content::Unread(_) => None,
        }
    }

    /// Whether the body is small enough to be sent together with the request's headers.
    pub fn is_small(&self) -> bool {
        self.data().is_some_and(|data| data.len() <= SMALL_BYTES)
    }

    /// Whether the proxy has the whole body, and so can send it without the caller's connection.
    pub fn is_complete(&self) -> bool {
        match &self.content {
            Content::Whole(_) => true,
            Content::Spooled(spool) => spool.is_complete(),
            Content::Unread(_) => false,
        }
    }

    pub fn can_be_repeated(&self) -> bool {
        !matches!(self.content, Content::Unread(_)) && self.failure().is_none()
    }

    /// The error that prevents sending the body, if the upload has already failed.
    pub fn failure(&self) -> Option<ProxyError> {
        match &self.content {
            Content::Spooled(spool) => spool.failure(),
            Content::Whole(_) | Content::Unread(_) => None,
        }
    }

    /// Returns the body for one attempt. A body in memory or on disk stays available for retries, but an
    /// unread body is moved out.
    pub fn take(&mut self) -> Buffered {
        match &mut self.content {
            // A whole body can always be copied.
            Content::Whole(body) => body.copy().unwrap_or_default(),
            Content::Spooled(spool) => Buffered::unread(Bytes::new(), spool.read()),
            Content::Unread(body) => mem::take(body),
        }
    }

    /// Restores a body from [`take`](Upload::take) that was never sent, so that a retry can use it.
    pub fn put_back(&mut self, unsent: Buffered) {
        if let Content::Unread(body) = &mut self.content {
            *body = unsent;
        }
    }
}

/// Removes the caller's Tollgate token from a form. `None` if the body is not a form, or if the token cannot
/// be removed.
fn form_without_token(body: &[u8], headers: &HeaderMap, callers_token: Option<&str>) -> Option<String> {
    if !media_type(headers).eq_ignore_ascii_case("application/x-www-form-urlencoded") {
        return None;
    }
    let (form, _) = leaks::without_token(str::from_utf8(body).ok()?, callers_token)?;
    Some(form)
}

/// Starts to write the body to disk. Leaves it unread if it is too large, or if no file can be created.
fn start_spooling(
    context: &Context,
    body: Buffered,
    length: u64,
    delay: Duration,
) -> Result<Content, ProxyError> {
    if length > SPOOL_BYTES_MAX {
        return Ok(Content::Unread(body));
    }
    // Reserve disk space as the bytes arrive, so that a caller cannot use up the space for uploads by
    // declaring a large length.
    let mut space = context.capacities.spool.reserve(0);
    if !context.capacities.spool.has(length) || !space.try_grow_to(spool::FILE_BYTES_MIN) {
        return Err(no_room());
    }
    let Some(descriptor) = Descriptor::take(Purpose::Caller) else { return Ok(Content::Unread(body)) };
    Ok(match spool::create_file(&context.settings.cache_dir) {
        Ok(file) => Content::Spooled(Spool::start(body, file, descriptor, space, delay)),
        Err(error) => {
            warn!(%error, "an upload cannot be stored in --cache-dir, so its caller's hang-up may go unnoticed");
            Content::Unread(body)
        }
    })
}

/// The error for a request whose body ends too early.
pub fn body_aborted() -> ProxyError {
    ProxyError::invalid("the body of the request broke off")
}

pub(super) fn no_room() -> ProxyError {
    ProxyError::unavailable(
        Reason::Overloaded,
        "no space is left for request bodies; send fewer calls at a time",
    )
}
