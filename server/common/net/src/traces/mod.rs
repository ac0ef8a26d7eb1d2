//! OpenTelemetry tracing. It adds the permit request, the wait in the queue and the vendor call to a worker's
//! trace.
//!
//! A request joins a trace through its `traceparent` header ([`context`]). If a collector is configured, the
//! request's spans are queued for a thread that encodes them ([`otlp`]) and sends them ([`mod@export`]). Log
//! lines have the trace id even without a collector. A request never waits for the collector: if the queue is
//! full, spans are dropped.

mod answer;
mod collector;
mod context;
mod export;
mod otlp;
mod protobuf;
pub mod settings;
mod span;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
};

use http::HeaderMap;
use tokio::{runtime, sync::mpsc};
use tollgate_model::NodeId;

pub use self::{
    collector::Collector,
    context::TraceContext,
    settings::TracesSettings,
    span::{Attribute, Span, SpanKind},
};
use self::{export::export, otlp::Process};

/// Capacity of the export queue, which is one second of a node's maximum load. Further spans are dropped.
const SPANS_QUEUED_MAX: usize = 16_384;

/// Records spans and queues them for export. Does nothing if no collector is configured.
#[derive(Clone, Debug, Default)]
pub struct Traces(Option<Arc<Queue>>);

#[derive(Debug)]
struct Queue {
    spans: mpsc::Sender<Span>,
    /// Number of spans dropped because the queue was full, since the exporter last checked.
    dropped: Arc<AtomicU64>,
}

impl Traces {
    /// Starts exporting this node's spans to a collector.
    pub fn start(collector: Collector, node: NodeId, cluster: &str) -> io::Result<Traces> {
        Traces::spawn_exporter(collector, Process::new(node, cluster))
    }

    /// Starts exporting the spans of the proxy at this address to a collector.
    pub fn of_proxy(collector: Collector, address: &str) -> io::Result<Traces> {
        Traces::spawn_exporter(collector, Process::proxy(address))
    }

    fn spawn_exporter(collector: Collector, process: Process) -> io::Result<Traces> {
        let (sender, spans) = mpsc::channel(SPANS_QUEUED_MAX);
        let dropped = Arc::<AtomicU64>::default();
        let exporter = export(collector, process, spans, dropped.clone());
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        thread::Builder::new().name("traces".to_owned()).spawn(move || runtime.block_on(exporter))?;
        Ok(Traces(Some(Arc::new(Queue { spans: sender, dropped }))))
    }

    /// Returns the request's trace context, if a collector is configured and the trace is sampled.
    pub fn context(&self, headers: &HeaderMap) -> Option<TraceContext> {
        // Without a collector, there is no queue, and so no context.
        self.0.as_ref()?;
        TraceContext::of(headers).filter(|context| context.is_sampled)
    }

    /// Queues a span for export, or drops it if the queue is full.
    pub fn send(&self, span: Span) {
        if let Some(Queue { spans, dropped }) = self.0.as_deref()
            && spans.try_send(span).is_err()
        {
            dropped.fetch_add(1, Relaxed);
        }
    }
}
