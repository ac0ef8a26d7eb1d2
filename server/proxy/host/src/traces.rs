//! Spans for a proxied call: one span until the response begins, and a child span for the wait for a permit.

use std::time::Duration;

use http::StatusCode;
use tollgate_model::{Nanos, WallTime};
use tollgate_net::traces::{Span, SpanKind, TraceContext, Traces};
use tollgate_proxy::Summary;

/// Records the spans of a proxied call. Call it when the response begins.
pub fn record(traces: &Traces, context: TraceContext, summary: &Summary, status: StatusCode) {
    let name = format!("proxy {}", summary.resource);
    let mut span = Span::ending_now(context, SpanKind::Server, name, nanos(summary.took));
    span.add_text("tollgate.resource", &*summary.resource);
    span.add_text("tollgate.consumer", &*summary.consumer);
    span.add_text("tollgate.permit_id", &*summary.permit_id);
    span.add_text("tollgate.source", summary.source());
    span.add_http_status(status.as_u16().into());
    span.error = summary.error.or(status.is_server_error().then_some("VENDOR_FAILED"));
    let shares_response_of_another_call = summary.source() == "coalesced";
    if !shares_response_of_another_call {
        // `child_for_wait` makes a span that ends now. The wait came first in the call, so replace both of
        // its times.
        let ends_at = WallTime(span.begins_at.0.saturating_add_unsigned(nanos(summary.waited).0));
        traces.send(Span { begins_at: span.begins_at, ends_at, ..span.child_for_wait(Nanos::ZERO) });
    }
    traces.send(span);
}

fn nanos(time: Duration) -> Nanos {
    Nanos(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
}
