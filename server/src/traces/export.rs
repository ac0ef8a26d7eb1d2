//! Sends spans to a collector, on a thread of its own: the one that makes them also grants permits.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{sync::mpsc::Receiver, time};
use tracing::{info, warn};

use super::{collector::Collector, otlp::Process, span::Span};

/// Spans in one request: less than a megabyte.
const SPANS_MAX: usize = 4_096;

/// How long spans wait for others, so that they go together.
const GATHERED_FOR: Duration = Duration::from_secs(1);

/// How often it is looked whether there are enough.
const GATHERED_EVERY: Duration = Duration::from_millis(50);

/// How long a collector may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sends the spans as they come, until nobody is left to make any. Those that a collector does not take are lost.
pub async fn export(
    mut collector: Collector,
    process: Process,
    mut spans: Receiver<Span>,
    dropped: Arc<AtomicU64>,
) {
    let (mut gathered, mut was_taken) = (Vec::new(), true);
    while spans.recv_many(&mut gathered, 1).await > 0 {
        gather(&mut spans, &mut gathered).await;
        let request = process.export_request(&gathered);
        gathered.clear();
        let sent = time::timeout(TIMEOUT, collector.send(request.into())).await;
        let taken = match sent {
            Ok(Ok(())) if dropped.swap(0, Relaxed) > 0 => Err("there are more than it takes".to_owned()),
            Ok(taken) => taken.map_err(|problem| problem.to_string()),
            Err(_) => Err("it does not answer".to_owned()),
        };
        // Said once, however long it lasts.
        match &taken {
            Err(problem) if was_taken => warn!("traces are lost: {collector}: {problem}"),
            Ok(()) if !was_taken => info!("{collector} takes traces again"),
            _ => {}
        }
        was_taken = taken.is_ok();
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
