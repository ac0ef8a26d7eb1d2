//! Sends spans to a collector, on a thread of its own: the one that makes them also grants permits.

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

use super::{answer::Problem, collector::Collector, otlp::Process, span::Span};

/// Spans in one request: less than a megabyte.
const SPANS_MAX: usize = 4_096;

/// How long spans wait for others, so that they go together.
const GATHERED_FOR: Duration = Duration::from_secs(1);

/// How often it is looked whether there are enough.
const GATHERED_EVERY: Duration = Duration::from_millis(50);

/// How long a collector may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The pauses before the retries of spans that a busy collector has refused, unless it asks for a longer one.
const RETRY_PAUSES: [Duration; 4] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(5), Duration::from_secs(15)];

/// The longest pause that a collector can ask for. Newer spans wait meanwhile, as far as they have room.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// Sends the spans as they come, until nobody is left to make any. Those that a collector does not take are lost.
pub async fn export(
    mut collector: Collector,
    process: Process,
    mut spans: Receiver<Span>,
    dropped: Arc<AtomicU64>,
) {
    let (mut gathered, mut last_problem) = (Vec::new(), None);
    while spans.recv_many(&mut gathered, 1).await > 0 {
        gather(&mut spans, &mut gathered).await;
        let request = process.export_request(&gathered);
        gathered.clear();
        let taken = match deliver(&mut collector, request.into()).await {
            Ok(()) if dropped.swap(0, Relaxed) > 0 => Err(Problem::TooMany),
            taken => taken,
        };
        // Each kind of problem is said once, however long it lasts.
        let kind = taken.as_ref().err().map(mem::discriminant);
        match taken {
            _ if kind == last_problem => {}
            Err(problem) => warn!("traces are lost: {collector}: {problem}"),
            Ok(()) => info!("{collector} takes traces again"),
        }
        last_problem = kind;
    }
}

/// Sends a request, and again while the collector is busy.
async fn deliver(collector: &mut Collector, request: Bytes) -> Result<(), Problem> {
    let mut pauses = RETRY_PAUSES.into_iter();
    loop {
        let sent = time::timeout(TIMEOUT, collector.send(request.clone())).await;
        let taken = sent.unwrap_or_else(|_| Err(Problem::Connection("it does not answer".to_owned())));
        let (Err(Problem::Busy(_, asked)), Some(pause)) = (&taken, pauses.next()) else { return taken };
        // With jitter, so that the nodes do not return together.
        let pause = pause.mul_f64(rand::random_range(0.5..1.0));
        time::sleep(pause.max(asked.unwrap_or_default().min(RETRY_AFTER_MAX))).await;
    }
}

/// Waits until there are enough, or the first has waited for long enough. Threads that send spans need not wake this thread
/// meanwhile.
async fn gather(spans: &mut Receiver<Span>, gathered: &mut Vec<Span>) {
    let end = time::Instant::now() + GATHERED_FOR;
    while spans.len() < SPANS_MAX && time::Instant::now() < end && !spans.is_closed() {
        time::sleep(GATHERED_EVERY).await;
    }
    while gathered.len() < SPANS_MAX
        && let Ok(span) = spans.try_recv()
    {
        gathered.push(span);
    }
}
