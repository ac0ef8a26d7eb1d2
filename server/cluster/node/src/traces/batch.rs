//! Spans for the calls of a batch or a stream.

use foldhash::HashMap;
use http::HeaderMap;
use tollgate_net::traces::{TraceContext, Traces};
use tollgate_proto::v1::{
    AcquirePermitRequest, ReleasePermitRequest, stream_answer::Answer, stream_call::Call,
};

use super::{TracedAcquire, TracedRelease};
use crate::status::ApiError;

/// Maximum number of traced calls per batch or stream. A larger trace would be unreadable, and a stream can
/// last for months.
const TRACED_MAX: usize = 1_000;

/// Tracks the spans of the calls in flight in one batch or stream.
#[derive(Default)]
pub struct TracedCalls {
    traces: Traces,
    /// The trace that the batch or stream belongs to. `None` if it is not traced.
    context: Option<TraceContext>,
    /// How many more calls may be traced.
    remaining: usize,
    open: HashMap<u64, TracedCall>,
}

enum TracedCall {
    Acquire(TracedAcquire),
    Release(TracedRelease),
}

impl TracedCalls {
    /// Creates the span tracker for a batch or stream with these request headers.
    pub fn new(traces: &Traces, headers: &HeaderMap) -> TracedCalls {
        let context = traces.context(headers);
        TracedCalls { traces: traces.clone(), context, remaining: TRACED_MAX, open: HashMap::default() }
    }

    /// Starts the span of an acquire or a release. `id` identifies the call until it ends.
    pub fn begin(&mut self, id: u64, call: Option<&Call>) {
        match call {
            Some(Call::Acquire(request)) => self.acquire(id, request),
            Some(Call::Release(request)) => self.release(id, request),
            Some(Call::Renew(_)) | None => {}
        }
    }

    /// Starts the span of a permit request.
    pub fn acquire(&mut self, id: u64, request: &AcquirePermitRequest) {
        if let Some(context) = self.next_context() {
            self.open.insert(id, TracedCall::Acquire(TracedAcquire::new(&self.traces, context, request)));
        }
    }

    fn release(&mut self, id: u64, request: &ReleasePermitRequest) {
        if let Some(context) = self.next_context() {
            self.open.insert(id, TracedCall::Release(TracedRelease::new(&self.traces, context, request)));
        }
    }

    /// Counts a call against `TRACED_MAX`, and returns its trace context. Returns `None` if the call is not
    /// to be traced.
    fn next_context(&mut self) -> Option<TraceContext> {
        let context = self.context?;
        self.remaining = self.remaining.checked_sub(1)?;
        Some(context)
    }

    /// Ends a call's span with its response.
    pub fn end(&mut self, id: u64, answer: &Result<Answer, ApiError>) {
        match (self.open.remove(&id), answer) {
            (Some(TracedCall::Acquire(traced)), Ok(Answer::Acquired(response))) => traced.end(Ok(response)),
            (Some(TracedCall::Acquire(traced)), Err(failure)) => traced.end(Err(failure)),
            (Some(TracedCall::Release(traced)), Ok(Answer::Released(response))) => traced.end(Ok(response)),
            _ => {}
        }
    }

    /// Discards the span of a cancelled call.
    pub fn forget(&mut self, id: u64) {
        self.open.remove(&id);
    }
}
