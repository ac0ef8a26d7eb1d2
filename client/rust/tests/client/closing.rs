//! Closing a client ends every wait, and nobody asks afterwards. Time is paused.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tollgate_client::{Answer, BatchBounds, BatchReply, Batcher, CallError, Limiter, Pipeline};

use crate::fake::{Node, denied, granted, slot};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Closes the client while something waits, and returns how that ends.
async fn closed_while<T>(node: &Node, limiter: &Limiter, waiting: impl Future<Output = T>) -> T {
    let close = async {
        sleep(SECOND).await;
        limiter.client().close().await;
        node.script().acquires.len()
    };
    let (ended, asked) = tokio::join!(timeout(60 * MINUTE, waiting), close);
    assert_eq!(node.script().acquires.len(), asked, "nobody asks afterwards");
    ended.unwrap()
}

async fn served() -> Result<Answer, Answer> {
    Ok(Answer::new(200))
}

#[tokio::test(start_paused = true)]
async fn a_patient_call_ends_whether_it_waits_or_rests() {
    for holds in [true, false] {
        let node = Node::in_memory().await;
        node.script().holds = holds;
        node.on_acquire(|_, _| denied(MINUTE));
        let limiter = Limiter::new(node.client()).patience(Duration::MAX);
        let error = closed_while(&node, &limiter, limiter.call("r", |_| served())).await.unwrap_err();
        assert!(error.to_string().ends_with("the client was closed"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_is_not_tried_again() {
    let node = Node::in_memory().await;
    let limiter = Limiter::new(node.client());
    let refused = |_| async { Err::<(), _>(Answer::new(429).header("Retry-After", "30")) };
    assert_eq!(closed_while(&node, &limiter, limiter.call("r", refused)).await.unwrap_err().tries(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_hands_back_its_tasks() {
    let node = Node::in_memory().await;
    node.on_acquire(|_, _| denied(MINUTE));
    let limiter = Limiter::new(node.client());
    let pipeline = Pipeline::<u32, Answer>::new(limiter.clone(), "r");
    let progress = pipeline.progress();
    closed_while(&node, &limiter, pipeline.run(tokio_stream::iter(0..100), |_, _| served()))
        .await
        .unwrap_err();
    assert_eq!(progress.borrow().handed_back, 100);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_has_not_asked_yet_fails() {
    let node = Node::in_memory().await;
    let limiter = Limiter::new(node.client());
    let send = |_, _: Arc<[u32]>| async {
        served().await.map(|answer| BatchReply { answer, results: vec![Ok::<_, String>(())] })
    };
    let batcher = Batcher::new(limiter.clone(), "r", BatchBounds::default().linger(MINUTE), send).unwrap();
    closed_while(&node, &limiter, batcher.add(1)).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_under_way_is_stopped_and_its_slot_is_free() {
    let node = Node::in_memory().await;
    node.on_acquire(|_, _| granted(slot("held", MINUTE)));
    let limiter = Limiter::new(node.client());
    let calling = limiter.call("r", |_| std::future::pending::<Result<Answer, Answer>>());
    let close = async {
        sleep(SECOND).await;
        limiter.client().close().await;
        assert!(!node.script().releases.is_empty(), "the slot is free before the program ends");
    };
    let error = tokio::join!(calling, close).0.unwrap_err();
    assert!(matches!(error, CallError::LeaseLost { .. }), "{error}");
}
