//! Generates closed-loop and open-loop load, and counts the results. Closed-loop callers wait for each reply,
//! and open-loop callers do not. A *refusal* is the error `RESOURCE_EXHAUSTED`, by which an overloaded node
//! sheds a request.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, interval, sleep},
};
use tollgate_harness::Processes;
use tollgate_proto::v1::{
    AcquirePermitRequest, AcquirePermitsRequest, acquire_permit_result::Result as RequestResult,
    permit_service_client::PermitServiceClient,
};
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};
use tonic_types::StatusExt;

/// The resource of all requests.
pub const RESOURCE: &str = "vendor/account";

/// The number of requests in one call.
const BATCH_SIZE: usize = 300;

/// The length of one measurement. Kinds of load alternate, because the machine's speed varies.
const PHASE_DURATION: Duration = Duration::from_secs(3);

/// The results of one kind of load.
#[derive(Default)]
pub struct Counts {
    pub granted: AtomicU64,
    pub refused: AtomicU64,
    /// Refusals without a retry delay.
    pub without_retry_delay: AtomicU64,
    /// The errors of calls that were unavailable or timed out.
    pub unanswered: Mutex<Vec<String>>,
    /// The latencies of fully granted batches, and of fully refused batches.
    pub grant_latencies: Mutex<Vec<Duration>>,
    pub refusal_latencies: Mutex<Vec<Duration>>,
    /// All other errors.
    pub other_errors: Mutex<Vec<String>>,
}

impl Counts {
    /// Records an error other than a refusal.
    fn record_error(&self, code: Code, describe: impl FnOnce() -> String) {
        let errors = match code {
            Code::Unavailable | Code::DeadlineExceeded => &self.unanswered,
            _ => &self.other_errors,
        };
        errors.lock().push(describe());
    }

    pub fn share_granted(&self) -> f64 {
        let [granted, refused] =
            [&self.granted, &self.refused].map(|count| count.load(Ordering::Relaxed) as f64);
        granted / (granted + refused)
    }
}

/// Runs closed-loop callers that obey retry delays, across all nodes. Returns grants per second.
pub async fn run_closed_loop(cluster: &Processes, counts: &Arc<Counts>, callers: usize) -> f64 {
    let (stop, stopped) = watch::channel(false);
    let before = counts.granted.load(Ordering::Relaxed);
    let began = Instant::now();
    let mut calls = JoinSet::new();
    for mut caller in Caller::spread_over_nodes(cluster, callers) {
        let counts = counts.clone();
        let stopped = stopped.clone();
        calls.spawn(async move {
            while !*stopped.borrow()
                && let Some(pause) = caller.send_batch(&counts).await
            {
                sleep(pause).await;
            }
        });
    }
    sleep(PHASE_DURATION).await;
    stop.send_replace(true);
    calls.join_all().await;
    (counts.granted.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64()
}

/// The number of connections for open-loop load.
const CONNECTIONS: usize = 24;

/// Sends requests at a fixed rate to all nodes, regardless of replies. Returns grants per second.
pub async fn run_open_loop(cluster: &Processes, counts: &Arc<Counts>, per_second: f64) -> f64 {
    let before = counts.granted.load(Ordering::Relaxed);
    let began = Instant::now();
    let mut calls = JoinSet::new();
    // The interval catches up on missed ticks.
    let mut ticks = interval(Duration::from_secs_f64(BATCH_SIZE as f64 / per_second));
    for caller in Caller::spread_over_nodes(cluster, CONNECTIONS).iter().cycle() {
        if began.elapsed() >= PHASE_DURATION {
            break;
        }
        ticks.tick().await;
        let mut caller = caller.clone();
        let counts = counts.clone();
        calls.spawn(async move { caller.send_batch(&counts).await });
    }
    calls.join_all().await;
    (counts.granted.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64()
}

/// A client that sends the same batch repeatedly.
#[derive(Clone)]
struct Caller {
    client: PermitServiceClient<Channel>,
    batch: AcquirePermitsRequest,
}

impl Caller {
    fn spread_over_nodes(cluster: &Processes, count: usize) -> Vec<Caller> {
        let nodes = [1, 2, 3].into_iter().cycle();
        (0..count).zip(nodes).map(|(number, node)| Caller::connect(cluster, node, number)).collect()
    }

    fn connect(cluster: &Processes, node: u64, number: usize) -> Caller {
        let address = format!("http://{}", cluster.client_address(node));
        let channel = Endpoint::from_shared(address).expect("an address").connect_lazy();
        let request = AcquirePermitRequest {
            resource: RESOURCE.to_owned(),
            consumer: format!("caller-{number}"),
            ..AcquirePermitRequest::default()
        };
        let batch = AcquirePermitsRequest { requests: vec![request; BATCH_SIZE] };
        Caller { client: PermitServiceClient::new(channel).max_decoding_message_size(8 << 20), batch }
    }

    /// Sends one batch. Returns the delay before the next batch, or `None` after an error.
    async fn send_batch(&mut self, counts: &Counts) -> Option<Duration> {
        let began = Instant::now();
        let answer = match self.client.acquire_permits(self.batch.clone()).await {
            Ok(answer) => answer.into_inner(),
            // A node that has no room for the message refuses the whole batch.
            Err(status) if status.code() == Code::ResourceExhausted => {
                counts.refused.fetch_add(BATCH_SIZE as u64, Ordering::Relaxed);
                counts.refusal_latencies.lock().push(began.elapsed());
                let pause = status.get_details_retry_info().and_then(|info| info.retry_delay);
                if pause.is_none() {
                    counts.without_retry_delay.fetch_add(1, Ordering::Relaxed);
                }
                return pause;
            }
            Err(status) => {
                counts.record_error(status.code(), || format!("{status:?}"));
                return None;
            }
        };
        let latency = began.elapsed();

        let mut refused = 0;
        let mut pause = Duration::ZERO;
        for result in answer.results {
            match result.result {
                // Every decision is a grant, because the resource's limit is never reached.
                Some(RequestResult::Response(_)) => _ = counts.granted.fetch_add(1, Ordering::Relaxed),
                Some(RequestResult::Error(error)) if error.code == i32::from(Code::ResourceExhausted) => {
                    refused += 1;
                    match error.retry_after.and_then(|after| Duration::try_from(after).ok()) {
                        Some(after) => pause = pause.max(after),
                        None => _ = counts.without_retry_delay.fetch_add(1, Ordering::Relaxed),
                    }
                }
                Some(RequestResult::Error(error)) => {
                    counts.record_error(Code::from_i32(error.code), || format!("{error:?}"));
                    return None;
                }
                None => unreachable!("each request has a result"),
            }
        }

        counts.refused.fetch_add(refused, Ordering::Relaxed);
        match refused as usize {
            0 => counts.grant_latencies.lock().push(latency),
            BATCH_SIZE => counts.refusal_latencies.lock().push(latency),
            _ => {}
        }
        Some(pause)
    }
}
