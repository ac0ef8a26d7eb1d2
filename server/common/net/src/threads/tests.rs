//! Tests how connections are spread over threads, and how fast they are started.

use std::future::pending;

use tokio::sync::oneshot;

use super::*;

#[tokio::test]
async fn a_new_connection_goes_to_the_least_busy_thread() {
    let pool = ThreadPool::start(3).unwrap();
    let mut chosen_threads = Vec::new();
    for stays_open in [true, false, true, true, true] {
        let (sender, receiver) = oneshot::channel();
        pool.threads().spawn(Start::AtOnce, async move {
            sender.send(thread::current().name().unwrap().replace("connections-", "")).unwrap();
            if stays_open {
                pending::<()>().await;
            }
        });
        chosen_threads.push(receiver.await.unwrap());
        // Wait until the short connection, which went to thread 1, no longer counts.
        while !stays_open && pool.threads().0[1].tasks.load(Ordering::Relaxed) > 0 {
            yield_now().await;
        }
    }
    assert_eq!(chosen_threads, ["0", "1", "1", "2", "0"]);
}

#[tokio::test]
async fn a_burst_of_new_connections_does_not_starve_other_tasks() {
    let started = Arc::new(AtomicUsize::new(0));
    let threads = Threads::current();
    for _ in 0..1_000 {
        let started = started.clone();
        threads.spawn(Start::Throttled, async move { _ = started.fetch_add(1, Ordering::Relaxed) });
    }

    // Count how often another task runs until all connections have started.
    let other_task = tokio::spawn(async move {
        let mut rounds = 0;
        while started.load(Ordering::Relaxed) < 1_000 {
            rounds += 1;
            yield_now().await;
        }
        rounds
    });

    // A round starts 61 / 15 = 4 connections, so the other task should run about 250 times. Require half of
    // that.
    let starts_per_round = (TASKS_PER_ROUND_DEFAULT / TASKS_PER_START) as usize;
    let expected_rounds = 1_000 / starts_per_round;
    assert!(other_task.await.unwrap() >= expected_rounds / 2);
}
