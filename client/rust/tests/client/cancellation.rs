//! An operation that is cancelled at any point leaks no slot and no entry in the queue.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use http_body_util::{BodyExt, Full};
use parking_lot::Mutex;
use proptest::prelude::*;
use tollgate_client::{
    Answer, BatchBounds, BatchReply, Batcher, Client, HeldBody, Limiter, Pipeline, Unanswered,
    v1::{ReleasePermitResponse, RenewPermitResponse},
};
use tonic::Code;

use crate::fake_node::{FakeNode, eventually, granted, node_error, permit_with_slot, proto_duration};

const LEASE: Duration = Duration::from_secs(60);

/// Tracks slots as a real node does: all requests with one request id get the same permit.
#[derive(Clone, Default)]
struct SlotTracker(Arc<Mutex<GrantedPermits>>);

#[derive(Default)]
struct GrantedPermits {
    permit_by_request_id: BTreeMap<String, String>,
    /// The ids of the permits that are not released yet.
    held: BTreeSet<String>,
}

impl SlotTracker {
    /// Starts a fake node that records its grants and releases in `self`.
    async fn start_node(&self) -> FakeNode {
        let node = FakeNode::start().await.with_streams();
        let slots = self.clone();
        node.on_acquire(move |request, request_number| {
            let GrantedPermits { permit_by_request_id, held } = &mut *slots.0.lock();
            let is_new = !permit_by_request_id.contains_key(&request.request_id);
            let permit = permit_by_request_id
                .entry(request.request_id.clone())
                .or_insert_with(|| format!("permit-{request_number}"))
                .clone();
            if is_new {
                held.insert(permit.clone());
            }
            let mut permit = permit_with_slot(&permit, LEASE);
            permit.replayed = !is_new;
            granted(permit)
        });

        let slots = self.clone();
        node.on_release(move |request, _| {
            slots.0.lock().held.remove(&request.permit_id);
            Ok(ReleasePermitResponse::default())
        });
        node.on_renew(|_, _| Ok(RenewPermitResponse { lease: Some(proto_duration(LEASE)) }));
        node
    }

    fn held_count(&self) -> usize {
        self.0.lock().held.len()
    }
}

/// An operation that the test cancels.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Acquire,
    AcquireWithWait,
    AcquireEach,
    AcquireOnStream,
    Call,
    ReadBody,
    CoalescedCall,
    Batch,
    RunPipeline,
    Release,
    Prefetch,
}

async fn perform(client: Client, operation: Operation) {
    let request = client.acquire("r");
    let limiter = Limiter::new(client.clone()).unanswered(Unanswered::FreesSlot);
    match operation {
        Operation::Acquire => drop(request.await),
        Operation::AcquireWithWait => drop(request.wait_up_to(LEASE).await),
        Operation::AcquireEach => drop(client.acquire_each((0..5).map(|_| client.acquire("r"))).await),
        Operation::AcquireOnStream => drop(client.stream().acquire(request).await),
        Operation::Call => drop(limiter.call(request, |_| successful_call()).await),
        Operation::ReadBody => {
            let stream = |_| async {
                Ok::<_, Answer>(HeldBody::of(http::Response::new(Full::<bytes::Bytes>::from("jane"))))
            };
            let response = limiter.call(request, stream).await.unwrap();
            drop(response.into_body().collect().await);
        }
        Operation::Batch => {
            let send = |_, records: Arc<[u32]>| async move {
                let results = records.iter().map(|record| Ok::<_, String>(*record)).collect();
                successful_call().await.map(|answer| BatchReply { answer, results })
            };
            let bounds = BatchBounds::default().size(2).linger(Duration::ZERO);
            let batcher = Batcher::new(limiter, request, bounds, send).unwrap();
            drop(futures_util::future::join_all((0..3).map(|record| batcher.add(record))).await);
        }
        Operation::RunPipeline => {
            let pipeline = Pipeline::<u32, Answer>::new(limiter, request).concurrency(2);
            drop(pipeline.run(tokio_stream::iter(0..3), |_, _| successful_call()).await);
        }
        Operation::CoalescedCall => {
            let call = |_| async { successful_call().await.map(|answer| (answer, vec![])) };
            drop(limiter.share(request.coalesce("contact/42"), LEASE, call).await);
        }
        Operation::Release => drop(request.await.unwrap().release().await),
        Operation::Prefetch => drop(request.prefetch(Default::default()).unwrap().take().await),
    }
}

async fn successful_call() -> Result<Answer, Answer> {
    tokio::task::yield_now().await;
    Ok(Answer::new(200))
}

/// Polls a future at most `polls` times, and then drops it.
async fn cancel_after_polls(polls: usize, operation: impl Future<Output = ()>) {
    let mut operation = pin!(operation);
    let mut polls_left = polls;
    poll_fn(|context| match polls_left {
        0 => Poll::Ready(()),
        _ => {
            polls_left -= 1;
            operation.as_mut().poll(context)
        }
    })
    .await;
}

fn any_operation() -> impl Strategy<Value = Operation> {
    prop::sample::select(vec![
        Operation::Acquire,
        Operation::AcquireWithWait,
        Operation::AcquireEach,
        Operation::AcquireOnStream,
        Operation::Call,
        Operation::ReadBody,
        Operation::CoalescedCall,
        Operation::Batch,
        Operation::RunPipeline,
        Operation::Release,
        Operation::Prefetch,
    ])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_cancelled_operation_leaks_no_slot_or_queue_entry(
        operations in prop::collection::vec((any_operation(), 0..12_usize), 1..12), queues_requests in any::<bool>(),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let slots = SlotTracker::default();
            let node = slots.start_node().await;
            node.state().queues_requests = queues_requests;
            let client = node.client();
            for (operation, polls) in &operations {
                let cancelled = cancel_after_polls(*polls, perform(client.clone(), *operation));
                // A queued request is never woken, so the timeout cancels it.
                let _ = tokio::time::timeout(Duration::from_millis(20), cancelled).await;
            }
            eventually(|| node.state().queue_length == 0).await;
            node.state().queues_requests = false;
            client.close().await;
            eventually(|| slots.held_count() == 0).await;
        });
    }
}

#[test]
fn a_runtime_that_shuts_down_releases_its_permits() {
    let node_runtime = tokio::runtime::Runtime::new().unwrap();
    let slots = SlotTracker::default();
    let node = node_runtime.block_on(slots.start_node());
    let app_runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = app_runtime.block_on(async {
        let client = node.client();

        // The first permit is dropped at the end of this block, and the second when the runtime shuts down.
        let _permit = client.acquire("r").await.unwrap();
        let held = client.acquire("r").await.unwrap();
        tokio::spawn(async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        client
    });
    assert_ne!(slots.held_count(), 0);

    // Open a stream on the same runtime, and then shut the runtime down.
    let stream = app_runtime.block_on(async {
        let stream = client.stream();
        stream.acquire(client.acquire("r")).await.unwrap().release().await.unwrap();
        stream
    });
    drop(app_runtime);
    assert_eq!(slots.held_count(), 0, "the shutdown waits for the releases");

    // A client outlives its runtime, and so does a stream.
    node_runtime.block_on(async {
        client.acquire("r").await.unwrap().release().await.unwrap();
        stream.acquire(client.acquire("r")).await.unwrap().release().await.unwrap();
    });
    assert_eq!(slots.held_count(), 0);
}

#[tokio::test]
async fn closing_a_client_releases_all_its_permits() {
    let slots = SlotTracker::default();
    let node = slots.start_node().await;
    let client = node.client();

    // Hold one permit directly, and a second permit in a call that never ends.
    let permit = client.acquire("r").await.unwrap();
    let calling = {
        let limiter = Limiter::new(client.clone()).unanswered(Unanswered::FreesSlot);
        tokio::spawn(
            async move { limiter.call("r", |_| std::future::pending::<Result<Answer, Answer>>()).await },
        )
    };

    eventually(|| slots.held_count() == 2).await;

    // Queue a third request, and then close the client.
    node.state().queues_requests = true;
    let waiting = tokio::spawn(client.acquire("r").wait_up_to(LEASE).into_future());
    eventually(|| node.state().queue_length == 1).await;
    client.close().await;
    assert_eq!(slots.held_count(), 0);

    eventually(|| node.state().queue_length == 0).await;
    let error = waiting.await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), "the client was closed");
    assert_eq!(error.reason().as_deref(), Some("CLOSED"));
    assert!(!permit.is_held());
    calling.abort();
}

#[test]
fn a_dropped_permit_is_released_while_its_runtime_is_blocked() {
    let node_runtime = tokio::runtime::Runtime::new().unwrap();
    let slots = SlotTracker::default();
    let node = node_runtime.block_on(slots.start_node());

    // As in a blocking program, this runtime runs only during `block_on`.
    let app_runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let permit = app_runtime.block_on(async { node.client().acquire("r").await.unwrap() });
    drop(permit);
    node_runtime.block_on(eventually(|| slots.held_count() == 0));
}

#[tokio::test]
async fn the_permit_of_a_cancelled_request_is_released_despite_a_failover() {
    let node = FakeNode::start().await.with_streams();
    node.state().queues_requests = true;

    // After a cancellation, the client resends the request to look up any permit that it must release. Fail
    // the first two lookups (requests 2 and 3), as during a failover.
    node.on_acquire(|request, request_number| match (request.attempt, request_number) {
        (2.., 4..) => granted(permit_with_slot("undelivered", LEASE)),
        _ => Err(node_error(Code::Unavailable, "OUTCOME_UNKNOWN")),
    });

    let waiting = node.client().acquire("r").wait_up_to(LEASE);
    tokio::select! {
        result = waiting => panic!("unexpected result: {result:?}"),
        () = eventually(|| node.state().queue_length == 1) => {}
    }
    eventually(|| node.state().releases.iter().any(|release| release.permit_id == "undelivered")).await;
}

#[test]
fn a_pending_release_is_still_sent_after_the_calling_runtime_shuts_down() {
    let node_runtime = tokio::runtime::Runtime::new().unwrap();
    let slots = SlotTracker::default();
    let node = node_runtime.block_on(slots.start_node());
    let client = node.client();
    let app_runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    app_runtime
        .block_on(async { client.acquire("r").inline().await.unwrap().release().cost(7).detach_inline() });
    assert_eq!(slots.held_count(), 1);
    drop(app_runtime);
    node_runtime.block_on(eventually(|| slots.held_count() == 0));
    assert_eq!(node.state().releases[0].cost, Some(7));
}
