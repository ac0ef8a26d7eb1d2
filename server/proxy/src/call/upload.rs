//! The body of a request. A small one is read at once: it can then be sent twice, and the proxy notices if its caller hangs up.
//! A large one stays unread until the permit is there.

use std::{mem, time::Duration};

use http::StatusCode;
use http_body::Body as _;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};
use tollgate_vendors::route::{self, Match};

use crate::{
    body::{Body, Buffered},
    refusal::Refusal,
    upstream::Context,
};

const SMALL_BYTES: usize = 64 << 10;

/// A prompt is read to count its tokens.
const PROMPT_BYTES: usize = 4 << 20;

/// How long a caller may take for a small body, or be silent in a large one.
const PATIENCE: Duration = Duration::from_secs(30);

pub struct Upload {
    body: Buffered,
    /// The length that the caller announced, or 0.
    pub length: u64,
    is_whole: bool,
    _memory: Option<OwnedSemaphorePermit>,
}

impl Upload {
    pub async fn read(context: &Context, body: Body, route: &Match) -> Result<Upload, Refusal> {
        let length = body.size_hint().exact();
        let limit = match length {
            _ if route.settings.usage.is_some() => PROMPT_BYTES,
            _ if route.needs_body() => route::BODY_BYTES_MAX,
            Some(_) => SMALL_BYTES,
            // A route says that this call only reads, so its body is a query.
            None if route.settings.idempotent == Some(true) => SMALL_BYTES,
            None => 0,
        };
        let held = length.map_or(limit as u64, |length| if length <= limit as u64 { length } else { 0 });
        let mut memory = None;
        if held > 0 {
            let room = timeout(PATIENCE, context.memory.clone().acquire_many_owned(held as u32)).await;
            let full = || Refusal::unavailable("OVERLOADED", "too many requests wait in this proxy's memory");
            memory = Some(room.ok().and_then(Result::ok).ok_or_else(full)?);
        }
        let until = Instant::now() + PATIENCE;
        let body = Buffered::read(body, limit, until, PATIENCE).await;
        let body = body.map_err(|_| Refusal::invalid("the body of the request broke off"))?;
        if body.whole().is_none() && Instant::now() >= until {
            let message = "the body of the request did not arrive within 30 s";
            return Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "SLOW_REQUEST", message));
        }
        if let (Some(memory), Some(data)) = (&mut memory, body.whole()) {
            drop(memory.split(memory.num_permits().saturating_sub(data.len())));
        }
        Ok(Upload {
            is_whole: body.whole().is_some(),
            body,
            length: length.unwrap_or_default(),
            _memory: memory,
        })
    }

    /// All of it, if it is small.
    pub fn data(&self) -> Option<&[u8]> {
        self.body.whole().filter(|_| self.is_whole).map(|data| &data[..])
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
