//! Tests `Batcher`, which collects records and sends them to the vendor in batches, with one permit per
//! batch. Time is paused.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::{task::JoinHandle, time::Instant};
use tollgate_client::{
    Answer, BatchBounds, BatchError, BatchReply, Batcher, CallError, Error, Limiter, Retries,
    v1::ReportWorkRequest,
};

use crate::fake_node::{FakeNode, denied, eventually, granted, permit_without_slot};

const SECOND: Duration = Duration::from_secs(1);

type NumberBatcher = Batcher<u32, u32, String, Answer>;
type RecordResult = Result<u32, BatchError<String, Answer>>;

/// The batches that the vendor was sent.
type SentBatches = Arc<Mutex<Vec<Vec<u32>>>>;

/// A vendor that doubles numbers, and rejects numbers above 100.
async fn doubling_vendor(sent: SentBatches, numbers: Arc<[u32]>) -> Result<BatchReply<u32, String>, Answer> {
    sent.lock().push(numbers.to_vec());
    let double = |n: &u32| if *n <= 100 { Ok(n * 2) } else { Err(format!("{n} is too large")) };
    Ok(BatchReply { answer: Answer::new(207), results: numbers.iter().map(double).collect() })
}

/// Returns a batcher that calls `doubling_vendor`, and the log of the batches that it sends.
fn start_batcher(node: &FakeNode, bounds: BatchBounds) -> (NumberBatcher, SentBatches) {
    let sent = SentBatches::default();
    let recorder = sent.clone();
    let limiter = Limiter::new(node.client());
    let send = move |_, numbers| doubling_vendor(recorder.clone(), numbers);
    (Batcher::new(limiter, "hubspot/acme", bounds, send).unwrap(), sent)
}

/// Like `start_batcher`, but the vendor takes a second for each batch.
fn batcher_with_slow_vendor(node: &FakeNode, bounds: BatchBounds) -> (NumberBatcher, SentBatches) {
    let sent = SentBatches::default();
    let recorder = sent.clone();
    let send = move |_, numbers| {
        let recorder = recorder.clone();
        async move {
            tokio::time::sleep(SECOND).await;
            doubling_vendor(recorder, numbers).await
        }
    };
    (Batcher::new(Limiter::new(node.client()), "r", bounds, send).unwrap(), sent)
}

fn batches_of(size: usize) -> BatchBounds {
    BatchBounds { size, ..BatchBounds::default() }
}

/// Runs `add_all` in a background task.
fn spawn_add_all(
    batcher: &NumberBatcher,
    numbers: impl IntoIterator<Item = u32>,
) -> JoinHandle<Vec<RecordResult>> {
    let batcher = batcher.clone();
    let numbers = Vec::from_iter(numbers);
    tokio::spawn(async move { add_all(&batcher, numbers).await })
}

/// Adds these records concurrently, and returns their results in order.
async fn add_all(batcher: &NumberBatcher, numbers: impl IntoIterator<Item = u32>) -> Vec<RecordResult> {
    let add = |n| {
        let batcher = batcher.clone();
        tokio::spawn(async move { batcher.add(n).await })
    };
    let pending_adds: Vec<_> = numbers.into_iter().map(add).collect();
    let mut results = Vec::new();
    for added in pending_adds {
        results.push(added.await.unwrap());
    }
    results
}

#[tokio::test(start_paused = true)]
async fn records_batched_under_one_permit_each_get_their_own_result() {
    let node = FakeNode::in_memory().await;
    let (batcher, sent) = start_batcher(&node, batches_of(100));
    let results = add_all(&batcher, [1, 2, 101, 3]).await;
    let texts: Vec<_> = results.iter().map(|result| result.as_ref().map_err(ToString::to_string)).collect();
    assert_eq!(texts, [Ok(&2), Ok(&4), Err("101 is too large".to_owned()), Ok(&6)]);
    assert!(matches!(&results[2], Err(BatchError::Record(_))));
    assert_eq!(*sent.lock(), [[1, 2, 101, 3]]);

    // The batch has used one permit, and its totals are reported to the cluster.
    eventually(|| !node.state().work_reports.is_empty()).await;
    let state = node.state();
    assert_eq!(state.acquire_requests.len(), 1);
    assert_eq!(state.releases.len(), 1);
    let reported = ReportWorkRequest {
        resource: "hubspot/acme".to_owned(),
        batch_records_done: 3,
        batch_records_failed: 1,
        ..Default::default()
    };
    assert_eq!(state.work_reports, [reported]);
}

#[tokio::test(start_paused = true)]
async fn a_full_batch_is_sent_without_waiting_for_the_linger_time() {
    let node = FakeNode::in_memory().await;
    let hour = Duration::from_secs(3_600);
    let (batcher, sent) = start_batcher(&node, BatchBounds { size: 10, linger: hour, batches: 8 });
    let results = tokio::time::timeout(hour / 2, add_all(&batcher, 0..40)).await.unwrap();
    assert!(results.iter().zip(0..).all(|(result, n)| *result.as_ref().unwrap() == n * 2));
    assert_eq!(sent.lock().iter().map(Vec::len).collect::<Vec<_>>(), [10; 4]);
}

#[tokio::test(start_paused = true)]
async fn records_added_while_a_batch_waits_for_its_permit_join_that_batch() {
    let node = FakeNode::in_memory().await;
    node.state().queues_requests = true;
    let (batcher, sent) = start_batcher(&node, batches_of(100));
    let first = spawn_add_all(&batcher, [1]);
    eventually(|| node.state().queue_length == 1).await;

    // Add two more records while the first batch waits for its permit.
    let second = spawn_add_all(&batcher, [2, 3]);
    tokio::time::sleep(Duration::from_secs(5)).await;
    node.state().resume_all();
    assert_eq!(first.await.unwrap().len(), 1);
    assert_eq!(second.await.unwrap().len(), 2);
    assert_eq!(*sent.lock(), [[1, 2, 3]]);
}

#[tokio::test(start_paused = true)]
async fn the_number_of_concurrent_batches_is_limited() {
    let node = FakeNode::in_memory().await;
    node.state().queues_requests = true;
    let (batcher, sent) = start_batcher(&node, BatchBounds { size: 2, batches: 3, ..BatchBounds::default() });
    let pending_adds = spawn_add_all(&batcher, 0..20);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(node.state().queue_length, 3);
    node.state().resume_all();
    assert!(pending_adds.await.unwrap().iter().all(Result::is_ok));
    let mut records = sent.lock().concat();
    records.sort_unstable();
    assert_eq!(records, Vec::from_iter(0..20));
}

#[tokio::test(start_paused = true)]
async fn every_batch_is_full_if_enough_records_are_added_concurrently() {
    let node = FakeNode::in_memory().await;
    let bounds = BatchBounds { size: 10, batches: 4, ..BatchBounds::default() };
    let (batcher, sent) = batcher_with_slow_vendor(&node, bounds);

    let records = stream::iter(0..1_000).map(|n| batcher.add(n));

    // Keep 40 records in flight, which is enough for 4 batches of 10.
    let results: Vec<_> = records.buffer_unordered(40).collect().await;
    assert_eq!(
        results.iter().filter(|result| result.is_ok()).count(),
        101,
        "the vendor accepts only 0 to 100"
    );
    assert_eq!(sent.lock().iter().map(Vec::len).collect::<Vec<_>>(), [10; 100]);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_records_is_sent_in_full_batches() {
    let node = FakeNode::in_memory().await;
    let bounds = BatchBounds { size: 10, batches: 2, ..BatchBounds::default() };
    let (batcher, sent) = batcher_with_slow_vendor(&node, bounds);

    let pending_adds = spawn_add_all(&batcher, 0..95);
    tokio::time::sleep(SECOND / 2).await;
    batcher.close().await;
    assert!(pending_adds.await.unwrap().iter().all(Result::is_ok), "records added before closing are sent");
    let mut sizes: Vec<_> = sent.lock().iter().map(Vec::len).collect();
    sizes.sort_unstable();
    assert_eq!(sizes, [5, 10, 10, 10, 10, 10, 10, 10, 10, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_fails_all_retries_fails_all_its_records() {
    let node = FakeNode::in_memory().await;
    let tries = Arc::new(Mutex::new(Vec::new()));
    let recorder = tries.clone();
    let send = move |_, records: Arc<[u32]>| {
        recorder.lock().push(records.to_vec());
        async { Err::<BatchReply<u32, String>, _>(Answer::new(429)) }
    };

    let limiter = Limiter::new(node.client()).retries(Retries { tries: 3, ..Retries::default() });
    let batcher = Batcher::new(limiter, "r", batches_of(2), send).unwrap();
    for result in add_all(&batcher, [1, 2]).await {
        let Err(BatchError::Batch(error)) = result else { panic!("unexpected result: {result:?}") };
        assert!(matches!(&*error, CallError::Failed { tries: 3, .. }), "{error:?}");
    }
    assert_eq!(*tries.lock(), [[1, 2]; 3], "every try sends the same records");
}

#[tokio::test(start_paused = true)]
async fn a_batch_retries_denied_permit_requests_until_its_time_limit() {
    let node = FakeNode::in_memory().await;
    node.on_acquire(|_, request_number| {
        if request_number <= 5 {
            denied(60 * SECOND)
        } else {
            granted(permit_without_slot(&format!("permit-{request_number}")))
        }
    });
    let (batcher, sent) = start_batcher(&node, batches_of(2));
    let start = Instant::now();
    let results = add_all(&batcher, [1, 2]).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(sent.lock().len(), 1);
    assert_eq!(node.state().acquire_requests.len(), 6);
    assert!(start.elapsed() >= 300 * SECOND, "{:?}", start.elapsed());

    // The wait ends when the time set by `patience` is over.
    node.on_acquire(|_, _| denied(60 * SECOND));
    let batcher = batcher.patience(600 * SECOND);
    let start = Instant::now();
    let results = add_all(&batcher, [1]).await;
    assert!(start.elapsed() > 500 * SECOND && start.elapsed() <= 601 * SECOND, "{:?}", start.elapsed());
    let Err(BatchError::Batch(error)) = &results[0] else { panic!("unexpected results: {results:?}") };
    assert!(matches!(&**error, CallError::NoPermit { error: Error::Denied(_), .. }), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_reply_with_the_wrong_number_of_results_fails_all_records() {
    let node = FakeNode::in_memory().await;
    let send = |_, _: Arc<[u32]>| async {
        Ok::<_, Answer>(BatchReply { answer: Answer::new(200), results: vec![Ok::<u32, String>(1)] })
    };
    let batcher = Batcher::new(Limiter::new(node.client()), "r", batches_of(2), send).unwrap();
    for result in add_all(&batcher, [1, 2]).await {
        assert!(matches!(result, Err(BatchError::Mismatched { records: 2, results: 1, .. })), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_record_is_not_sent() {
    let node = FakeNode::in_memory().await;
    node.on_acquire(|_, _| granted(permit_without_slot("permit-1")));
    let (batcher, sent) = start_batcher(&node, batches_of(100));
    let cancelled = tokio::time::timeout(Duration::from_millis(10), batcher.add(1));
    let (cancelled, second_result) = tokio::join!(cancelled, batcher.add(2));
    assert!(cancelled.is_err());
    assert_eq!(second_result.unwrap(), 4);
    assert_eq!(sent.lock().concat(), vec![2]);

    // If all records are cancelled, no permit is requested.
    tokio::time::timeout(Duration::from_millis(10), batcher.add(3)).await.unwrap_err();
    batcher.close().await;
    assert_eq!(sent.lock().len(), 1);
    assert_eq!(node.state().acquire_requests.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn cancelling_enough_records_to_save_a_batch_cancels_the_newest_permit_request() {
    let node = FakeNode::in_memory().await;
    node.state().queues_requests = true;
    let (batcher, sent) = start_batcher(&node, batches_of(2));
    let add = |n| {
        let batcher = batcher.clone();
        tokio::spawn(async move { batcher.add(n).await })
    };

    let pending_adds: Vec<_> = (0..6).map(add).collect();
    eventually(|| node.state().queue_length == 3).await;
    let oldest_request_id = node.state().acquire_requests[0].request_id.clone();

    // Each batch takes two records, so every second cancellation makes one batch unnecessary.
    pending_adds[0].abort();
    eventually(|| pending_adds[0].is_finished()).await;
    assert_eq!(node.state().queue_length, 3, "five records need three batches");
    pending_adds[3].abort();
    eventually(|| node.state().queue_length == 2).await;
    pending_adds[4].abort();
    pending_adds[5].abort();
    eventually(|| node.state().queue_length == 1).await;

    // Records 1 and 2 are left. They are sent with the permit of the oldest request.
    node.state().resume_all();
    batcher.close().await;
    assert_eq!(*sent.lock(), [[1, 2]]);
    let times_oldest_was_sent = node
        .state()
        .acquire_requests
        .iter()
        .filter(|request| request.request_id == oldest_request_id)
        .count();
    assert_eq!(
        times_oldest_was_sent, 1,
        "a cancelled request is resent, so the oldest must appear only once"
    );
}

#[test]
fn a_batcher_still_sends_new_records_after_a_runtime_shutdown_aborts_a_batch() {
    let node_runtime = tokio::runtime::Runtime::new().unwrap();
    let node = node_runtime.block_on(FakeNode::start());
    node.state().queues_requests = true;
    let (batcher, sent) = start_batcher(&node, batches_of(2));
    let batch_runtime = tokio::runtime::Runtime::new().unwrap();

    // The caller's future outlives the runtime on which its batch runs.
    let mut waiting = Box::pin({
        let batcher = batcher.clone();
        async move { batcher.add(1).await }
    });

    batch_runtime.block_on(async {
        assert!(futures_util::poll!(&mut waiting).is_pending());
        eventually(|| node.state().queue_length == 1).await;
    });
    drop(batch_runtime);
    assert!(matches!(node_runtime.block_on(waiting), Err(BatchError::Aborted)));

    // The batcher still works on another runtime.
    node.state().resume_all();
    assert_eq!(node_runtime.block_on(batcher.add(2)).unwrap(), 4);
    assert_eq!(*sent.lock(), [[2]]);
}

#[tokio::test(start_paused = true)]
async fn closing_a_batcher_sends_its_pending_records_immediately() {
    let node = FakeNode::in_memory().await;
    let linger = Duration::from_secs(3_600);
    let (batcher, sent) = start_batcher(&node, BatchBounds { linger, ..BatchBounds::default() });
    let pending_adds = spawn_add_all(&batcher, [1, 2]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    tokio::time::timeout(Duration::from_secs(60), batcher.close()).await.unwrap();
    assert_eq!(*sent.lock(), [[1, 2]]);
    assert!(pending_adds.await.unwrap().iter().all(Result::is_ok));
    assert!(matches!(batcher.add(3).await, Err(BatchError::Closed)));
}

#[tokio::test(start_paused = true)]
async fn a_panic_aborts_only_the_records_of_its_batch() {
    let node = FakeNode::in_memory().await;
    let send = |_, records: Arc<[u32]>| async move {
        assert!(records[0] != 1, "a deliberate panic");
        doubling_vendor(SentBatches::default(), records).await
    };
    let batcher = Batcher::new(Limiter::new(node.client()), "r", batches_of(1), send).unwrap();
    assert!(matches!(batcher.add(1).await, Err(BatchError::Aborted)));
    assert_eq!(batcher.add(2).await.unwrap(), 4, "the next batch is sent");
}

#[tokio::test]
async fn an_out_of_range_setting_is_rejected_by_name() {
    let node = FakeNode::in_memory().await;
    for (bounds, field) in [
        (BatchBounds { size: 0, ..BatchBounds::default() }, "size"),
        (BatchBounds { batches: 0, ..BatchBounds::default() }, "batches"),
        (BatchBounds { batches: 10_001, ..BatchBounds::default() }, "batches"),
    ] {
        let send = |_, numbers| doubling_vendor(SentBatches::default(), numbers);
        let error = Batcher::new(Limiter::new(node.client()), "r", bounds, send).err().unwrap();
        assert!(
            matches!(&error, Error::Invalid { violations, .. } if violations[0].field == field),
            "{error}"
        );
    }
}
