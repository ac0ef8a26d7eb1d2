//! Notices when a connection thread *lags*: a request that arrives now would wait for over a second before
//! the thread has handled it.
//!
//! Another thread sends a probe to each connection thread, and waits for it with a timeout. So the lag is
//! noticed while it lasts, even if the thread does not run at all. An idle thread answers at once, and
//! requests cost nothing more.

use std::{pin::pin, time::Duration};

use futures_util::future::join_all;
use tokio::{
    sync::watch,
    task::yield_now,
    time::{sleep, timeout},
};
use tracing::info;

use super::{Threads, backlog};

/// A thread lags if a probe takes longer than this.
const LAG_MAX: Duration = Duration::from_secs(1);

/// The pause between two probes. Each wakes every thread, also at an idle node.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// How often a request waits for its turn in a thread: its connection reads it, its handler parses it, and
/// another task passes it on.
const TURNS_PER_REQUEST: usize = 3;

impl Threads {
    /// Returns whether any of these threads lags. A task on the calling thread keeps the value up to date
    /// until the receiver is dropped. A lag ends with the first probe that is on time.
    pub fn watch_lag(&self) -> watch::Receiver<bool> {
        let (lags, receiver) = watch::channel(false);
        let threads = self.clone();
        tokio::spawn(async move {
            while !lags.is_closed() {
                let mut probes = pin!(join_all(threads.runtimes().map(|runtime| runtime.spawn(probe()))));
                let is_late = timeout(LAG_MAX, &mut probes).await.is_err();
                publish(&lags, is_late);
                if is_late {
                    // Wait, so that probes do not pile up at a thread that hangs.
                    probes.await;
                }
                sleep(PROBE_INTERVAL).await;
            }
        });
        receiver
    }
}

/// Waits behind the thread's unread requests and its other tasks, as a request does. A task that does not
/// yield would overtake them, because tokio has a separate queue for the tasks from other threads.
async fn probe() {
    backlog::until_read().await;
    for _ in 0..TURNS_PER_REQUEST {
        yield_now().await;
    }
}

fn publish(lags: &watch::Sender<bool>, is_late: bool) {
    match (lags.send_replace(is_late), is_late) {
        (false, true) => {
            info!("a connection thread is over a second behind, so silent workers keep their slots")
        }
        (true, false) => info!("the connection threads have caught up"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering},
            mpsc,
        },
        thread,
    };

    use super::*;
    use crate::threads::ThreadPool;

    async fn wait_until(lags: &mut watch::Receiver<bool>, expected: bool) {
        timeout(Duration::from_secs(60), lags.wait_for(|lags| *lags == expected)).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn one_blocked_thread_is_a_lag_until_it_runs_again() {
        let pool = ThreadPool::start(3).unwrap();
        let (unblock, blocked) = mpsc::channel::<()>();
        pool.threads().runtimes().last().unwrap().spawn(async move { blocked.recv() });
        let mut lags = pool.threads().watch_lag();
        wait_until(&mut lags, true).await;
        drop(unblock);
        wait_until(&mut lags, false).await;
    }

    #[tokio::test]
    async fn requests_that_stay_unread_in_a_socket_are_a_lag() {
        let pool = ThreadPool::start(1).unwrap();
        let behind = pool.threads().first().spawn(async {
            let mut backlog = backlog::Backlog::default();
            backlog.extend(1);
            backlog
        });
        let mut backlog = behind.await.unwrap();
        let mut lags = pool.threads().watch_lag();
        wait_until(&mut lags, true).await;
        backlog.end();
        wait_until(&mut lags, false).await;
    }

    #[tokio::test]
    async fn a_long_queue_of_short_tasks_is_a_lag() {
        let pool = ThreadPool::start(1).unwrap();
        let is_busy = Arc::new(AtomicBool::new(true));
        for _ in 0..1_000 {
            let is_busy = is_busy.clone();
            pool.threads().first().spawn(async move {
                yield_now().await;
                while is_busy.load(Ordering::Relaxed) {
                    thread::sleep(Duration::from_millis(1));
                    yield_now().await;
                }
            });
        }
        let mut lags = pool.threads().watch_lag();
        wait_until(&mut lags, true).await;
        is_busy.store(false, Ordering::Relaxed);
        wait_until(&mut lags, false).await;
    }
}
