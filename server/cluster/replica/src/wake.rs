//! Batches wake-ups between threads, so that a receiver is woken once for many items.
//!
//! Waking another thread takes a system call on each side, which costs more than deciding a permit. A thread
//! that serves connections runs one task for each call. If each of them woke the replica, the replica would
//! handle one call at a time.

use std::{
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Wake, Waker},
};

use tokio::runtime::Handle;

/// Awaits `receive`, but delays the wake-up until the sending thread has run its other ready tasks. The
/// receiver then finds the items from all those tasks at once.
pub async fn batched<F: Future>(receive: F) -> F::Output {
    let mut receive = pin!(receive);
    poll_fn(|context| {
        let waker = Waker::from(Arc::new(AfterReadyTasks(context.waker().clone())));
        receive.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

/// A waker that defers the wake-up by spawning a task on the sender's runtime. Outside a runtime, it wakes
/// the receiver at once.
struct AfterReadyTasks(Waker);

impl Wake for AfterReadyTasks {
    fn wake(self: Arc<Self>) {
        // Wake on drop, so that the receiver is also woken if the runtime shuts down without running the
        // task.
        let wake = WakeOnDrop(self.0.clone());
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { drop(wake) });
        }
    }
}

struct WakeOnDrop(Waker);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tokio::{runtime::Builder, sync::mpsc, task::yield_now};

    use super::*;

    #[tokio::test]
    async fn items_sent_by_tasks_that_run_consecutively_are_received_in_one_batch() {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let received = tokio::spawn(async move { batched(receiver.recv_many(&mut Vec::new(), 1_000)).await });
        yield_now().await;
        thread::spawn(move || {
            Builder::new_current_thread().build().unwrap().block_on(async {
                for item in 0..20 {
                    let sender = sender.clone();
                    tokio::spawn(async move {
                        sender.send(item).unwrap();
                        // Time enough for a receiver that was woken at once.
                        thread::sleep(std::time::Duration::from_millis(2));
                    });
                }
                sender.closed().await;
            });
        });
        assert_eq!(received.await.unwrap(), 20);
    }

    #[tokio::test]
    async fn a_sender_outside_a_runtime_wakes_the_receiver_at_once() {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let received = tokio::spawn(async move { batched(receiver.recv()).await });
        yield_now().await;
        thread::spawn(move || sender.send(7));
        assert_eq!(received.await.unwrap(), Some(7));
    }
}
