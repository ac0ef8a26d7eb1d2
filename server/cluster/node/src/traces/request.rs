//! Spans for a permit: the request, a child span for the wait in the queue, and the vendor call.

use http::HeaderMap;
use tollgate_limiter::Nanos;
use tollgate_net::{
    grpc::code_name,
    traces::{Span, SpanKind, TraceContext, Traces},
};
use tollgate_presentation::text::duration::from_wire;
use tollgate_proto::v1::{
    AcquirePermitRequest, AcquirePermitResponse, Outcome, ReleasePermitRequest, ReleasePermitResponse,
    acquire_permit_response::Decision,
};
use tollgate_runtime::clock;

use crate::status::ApiError;

/// The unfinished span of a permit request.
pub struct TracedAcquire {
    traces: Traces,
    context: TraceContext,
    arrived: Nanos,
    resource: String,
    consumer: String,
}

/// A permit release that is part of a trace. The span of the vendor call is built from it.
pub struct TracedRelease {
    traces: Traces,
    context: TraceContext,
    permit_id: String,
    outcome: Outcome,
    /// The HTTP status of the vendor's response, or 0 if the client reported none.
    status: u32,
}

impl TracedAcquire {
    /// Starts the span of a permit request, if the request is part of a sampled trace.
    pub fn begin(
        traces: &Traces,
        headers: &HeaderMap,
        request: &AcquirePermitRequest,
    ) -> Option<TracedAcquire> {
        Some(TracedAcquire::new(traces, traces.context(headers)?, request))
    }

    pub(super) fn new(
        traces: &Traces,
        context: TraceContext,
        request: &AcquirePermitRequest,
    ) -> TracedAcquire {
        TracedAcquire {
            traces: traces.clone(),
            context,
            arrived: clock::monotonic(),
            resource: request.resource.clone(),
            consumer: request.consumer.clone(),
        }
    }

    /// Ends the request's span with its response. Adds a child span if the request waited.
    pub fn end(self, answer: Result<&AcquirePermitResponse, &ApiError>) {
        let TracedAcquire { traces, context, arrived, resource, consumer } = self;
        let took = clock::monotonic().saturating_sub(arrived);
        let mut span = Span::ending_now(context, SpanKind::Server, format!("permit {resource}"), took);
        span.add_text("tollgate.resource", resource);
        span.add_text("tollgate.consumer", consumer);
        let waited = match answer.ok().and_then(|response| response.decision.as_ref()) {
            Some(Decision::Granted(granted)) => {
                span.add_text("tollgate.decision", "granted");
                span.add_text("tollgate.permit_id", &granted.permit_id);
                granted.waited
            }
            Some(Decision::Denied(denied)) => {
                span.add_text("tollgate.decision", "denied");
                span.add_text("tollgate.reason", denied.reason().as_str_name());
                span.add_text("tollgate.limit", &denied.limit);
                denied.waited
            }
            // The request got the result of another worker's identical call instead of a permit.
            Some(Decision::Result(_)) => {
                span.add_text("tollgate.decision", "shared");
                None
            }
            None => None,
        };
        span.error = answer.err().map(|failure| code_name(failure.code()));
        // Exclude time that the request waited at another node before it arrived here.
        let waited = to_nanos(waited).min(took);
        if !waited.is_zero() {
            traces.send(span.child_for_wait(waited));
        }
        traces.send(span);
    }
}

impl TracedRelease {
    /// Starts tracing a release, if the request is part of a sampled trace.
    pub fn begin(
        traces: &Traces,
        headers: &HeaderMap,
        request: &ReleasePermitRequest,
    ) -> Option<TracedRelease> {
        Some(TracedRelease::new(traces, traces.context(headers)?, request))
    }

    pub(super) fn new(
        traces: &Traces,
        context: TraceContext,
        request: &ReleasePermitRequest,
    ) -> TracedRelease {
        TracedRelease {
            traces: traces.clone(),
            context,
            permit_id: request.permit_id.clone(),
            outcome: request.outcome(),
            status: request.feedback.as_ref().map_or(0, |feedback| feedback.status),
        }
    }

    /// Records the span of the vendor call, which is taken to last as long as the permit was held.
    pub fn end(self, answer: Result<&ReleasePermitResponse, &ApiError>) {
        let TracedRelease { traces, context, permit_id, outcome, status } = self;
        let Ok(response) = answer else { return };
        // `understood` is the cluster's interpretation of the vendor's response.
        let is_rate_limited = response.understood.as_ref().is_some_and(|understood| understood.limited);
        let has_failed = match outcome {
            Outcome::Unspecified => is_rate_limited || status >= 400,
            Outcome::Throttled | Outcome::ClientError | Outcome::ServerError | Outcome::Timeout => true,
            Outcome::Ok | Outcome::NotSent | Outcome::Unknown => false,
        };
        let held_for = to_nanos(response.held_for);
        let mut span = Span::ending_now(context, SpanKind::Client, "vendor call".to_owned(), held_for);
        span.add_text("tollgate.permit_id", permit_id);
        if status > 0 {
            span.add_http_status(status);
        }
        span.error = has_failed.then_some(outcome.as_str_name());
        traces.send(span);
    }
}

fn to_nanos(duration: Option<prost_types::Duration>) -> Nanos {
    let nanos = duration.map(from_wire).unwrap_or_default().as_nanos();
    Nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}
