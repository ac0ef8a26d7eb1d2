//! The body of a request. A small one is read at once: it can then be sent twice, and the proxy notices if its caller hangs up.
//! A large one stays unread until the permit is there.

use std::{mem, sync::Arc, time::Duration};

use http::StatusCode;
use http_body::Body as _;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};
use tollgate_vendors::route::{self, Match};

use crate::{
    body::{Body, Buffered},
    refusal::Refusal,
};

const SMALL_BYTES: usize = 64 << 10;

/// A prompt is read to count its tokens.
const PROMPT_BYTES: usize = 4 << 20;

/// How long a caller may take for a small body, or be silent in a large one.
const PATIENCE: Duration = Duration::from_secs(30);

/// A body without a length counts as large if it has not ended by then.
const STREAM_AFTER: Duration = Duration::from_millis(100);

pub struct Upload {
    body: Buffered,
    /// The length that the caller announced, or else what was read.
    pub length: u64,
    is_whole: bool,
    _memory: Option<OwnedSemaphorePermit>,
}

impl Upload {
    pub async fn read(
        memory: &Arc<Semaphore>,
        body: Body,
        route: &Match,
        deadline: Instant,
    ) -> Result<Upload, Refusal> {
        let length = body.size_hint().exact();
        let limit = match () {
            () if route.settings.usage.is_some() => PROMPT_BYTES,
            () if route.needs_body() => route::BODY_BYTES_MAX,
            () => SMALL_BYTES,
        };
        let held = length.map_or(limit as u64, |length| if length <= limit as u64 { length } else { 0 });
        let mut reserved = None;
        if held > 0 {
            let room = timeout_at(deadline, memory.clone().acquire_many_owned(held as u32)).await;
            let full = || Refusal::unavailable("OVERLOADED", "too many requests wait in this proxy's memory");
            reserved = Some(room.ok().and_then(Result::ok).ok_or_else(full)?);
        }
        let may_be_stream = length.is_none() && limit == SMALL_BYTES;
        let until = Instant::now() + if may_be_stream { STREAM_AFTER } else { PATIENCE };
        let body = Buffered::read(body, limit, until, PATIENCE).await;
        let body = body.map_err(|_| Refusal::invalid("the body of the request broke off"))?;
        if body.whole().is_none() && !may_be_stream && Instant::now() >= until {
            let message = "the body of the request did not arrive within 30 s";
            return Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "SLOW_REQUEST", message));
        }
        if let Some(reserved) = &mut reserved {
            drop(reserved.split(reserved.num_permits().saturating_sub(body.bytes_read())));
        }
        let length = length.unwrap_or(body.bytes_read() as u64);
        Ok(Upload { is_whole: body.whole().is_some(), body, length, _memory: reserved })
    }

    /// All of it, if it is small.
    pub fn data(&self) -> Option<&[u8]> {
        self.body.whole().filter(|_| self.is_whole).map(|data| &data[..])
    }

    /// Whether it leaves together with the head of the request.
    pub fn is_small(&self) -> bool {
        self.is_whole && self.length <= SMALL_BYTES as u64
    }

    /// The body to send. A large one can be taken only once.
    pub fn take(&mut self) -> Buffered {
        self.body.copy().unwrap_or_else(|| mem::take(&mut self.body))
    }

    /// Takes back a body of which nothing was sent.
    pub fn put_back(&mut self, body: Buffered) {
        self.body = body;
    }
}
