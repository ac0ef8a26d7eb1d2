//! Exports spans to a collector on a dedicated thread, so that exporting does not delay permits.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::mpsc::Receiver, time};
use tracing::{info, warn};

use super::{answer::ExportProblem, collector::Collector, otlp::Process, span::Span};

/// Maximum number of spans in one export request. This keeps a request under a megabyte.
const SPANS_MAX: usize = 4_096;

/// How long to collect spans before sending a batch that is not full.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// How often to check whether a batch is full.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout of one export request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before each retry when the collector is busy. A longer `Retry-After` takes precedence.
const RETRY_PAUSES: [Duration; 4] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5), Duration::from_secs(15)];

/// The longest `Retry-After` that is honoured. New spans queue during the pause, until the queue is full.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// Exports spans in batches until all senders are dropped. Spans that the collector does not accept are lost.
///
/// `dropped` counts the spans that did not fit into the queue. This function reports that loss and resets the
/// count.
pub async fn export(
    collector: Collector,
    process: Process,
    mut spans: Receiver<Span>,
    dropped: Arc<AtomicU64>,
) {
    let mut batch = Vec::new();
    let mut last_problem_kind = None;
    // Sleep until the first span of a batch arrives.
    while spans.recv_many(&mut batch, 1).await > 0 {
        gather(&mut spans, &mut batch).await;
        let request = process.export_request(&batch);
        batch.clear();
        let result = match deliver(&collector, request.into()).await {
            Ok(()) if dropped.swap(0, Relaxed) > 0 => Err(ExportProblem::TooMany),
            result => result,
        };
        // Log only when the kind of problem changes, so that a long outage produces one line.
        let problem_kind = result.as_ref().err().map(mem::discriminant);
        match result {
            _ if problem_kind == last_problem_kind => {}
            Err(problem) => warn!("traces are lost: {collector}: {problem}"),
            Ok(()) => info!("{collector} takes traces again"),
        }
        last_problem_kind = problem_kind;
    }
}

/// Sends an export request, and retries while the collector is busy.
async fn deliver(collector: &Collector, request: Bytes) -> Result<(), ExportProblem> {
    let mut pauses = RETRY_PAUSES.into_iter();
    loop {
        let sent = time::timeout(TIMEOUT, collector.send(request.clone())).await;
        let result = sent.unwrap_or_else(|_| {
            Err(ExportProblem::Connection("the collector did not respond in time".to_owned()))
        });
        let Err(ExportProblem::Busy(_, retry_after)) = &result else { return result };
        let Some(pause) = pauses.next() else { return result };
        // Add jitter, so that nodes do not all retry at the same time.
        let pause = pause.mul_f64(rand::random_range(0.5..1.0));
        let requested_pause = retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
        time::sleep(pause.max(requested_pause)).await;
    }
}

/// Collects spans until the batch is full or `BATCH_DELAY` has passed. It polls, so that senders do not have
/// to wake this thread.
async fn gather(spans: &mut Receiver<Span>, batch: &mut Vec<Span>) {
    let end = time::Instant::now() + BATCH_DELAY;
    while spans.len() < SPANS_MAX && time::Instant::now() < end && !spans.is_closed() {
        time::sleep(POLL_INTERVAL).await;
    }
    while batch.len() < SPANS_MAX
        && let Ok(span) = spans.try_recv()
    {
        batch.push(span);
    }
}
