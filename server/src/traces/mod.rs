//! Traces by OpenTelemetry: they join a worker's trace to its permit, the wait for it, and the call to the vendor.
//!
//! A request belongs to a trace if its header `traceparent` says so ([`context`]). What its spans say ([`request`], [`many`]) goes through a
//! queue to a thread that encodes it ([`otlp`]) and sends it to a collector ([`mod@export`]), if one is configured; the log names the trace in any
//! case. A request never waits for a collector: when too many spans wait for it, they are dropped.

mod answer;
mod collector;
mod context;
mod export;
mod many;
mod otlp;
mod protobuf;
mod proxied;
mod request;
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
use tollgate_replica::members::NodeId;

pub use self::{
    collector::Collector,
    context::TraceContext,
    many::TracedCalls,
    request::{TracedAcquire, TracedRelease},
    settings::TracesSettings,
};
use self::{export::export, otlp::Process, span::Span};

/// Spans that wait for the collector; beyond it they are dropped. That is a second of the load that a node can take.
const SPANS_QUEUED_MAX: usize = 16_384;

/// Takes the spans of requests. Without a collector it takes none.
#[derive(Clone, Debug, Default)]
pub struct Traces(Option<Arc<Queue>>);

#[derive(Debug)]
struct Queue {
    spans: mpsc::Sender<Span>,
    /// Spans that found no room since the exporter last looked.
    dropped: Arc<AtomicU64>,
}

impl Traces {
    /// Begins to send spans to a collector, in the name of this node.
    pub fn start(collector: Collector, node: NodeId, cluster: &str) -> io::Result<Traces> {
        Traces::of(collector, Process::new(node, cluster))
    }

    /// The same for the proxy at this address.
    pub fn of_proxy(collector: Collector, address: &str) -> io::Result<Traces> {
        Traces::of(collector, Process::proxy(address))
    }

    fn of(collector: Collector, process: Process) -> io::Result<Traces> {
        let (sender, spans) = mpsc::channel(SPANS_QUEUED_MAX);
        let dropped = Arc::<AtomicU64>::default();
        let exported = export(collector, process, spans, dropped.clone());
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        thread::Builder::new().name("traces".to_owned()).spawn(move || runtime.block_on(exported))?;
        Ok(Traces(Some(Arc::new(Queue { spans: sender, dropped }))))
    }

    /// The trace of a request, if its spans are wanted.
    pub fn context(&self, headers: &HeaderMap) -> Option<TraceContext> {
        self.0.as_ref()?;
        TraceContext::of(headers).filter(|context| context.is_sampled)
    }

    fn send(&self, span: Span) {
        if let Some(Queue { spans, dropped }) = self.0.as_deref()
            && spans.try_send(span).is_err()
        {
            dropped.fetch_add(1, Relaxed);
        }
    }
}
