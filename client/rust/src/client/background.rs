//! What a client does when nobody waits for it: it frees the slots of dropped permits, returns what was granted to requests that were given
//! up, and reports.

use std::{
    future::pending,
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, SemaphorePermit, oneshot, watch},
    task::JoinHandle,
};

use super::unreported_work::UnreportedWork;

/// How long the end of a program's runtime is held up for something that is not finished. A cluster that answers takes far less.
const LAST_WAIT: Duration = Duration::from_secs(1);

/// How often the end of a runtime looks whether it is finished.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// What is reported to the cluster once an outage is longer than a failover, at most: what that may take of memory. Leases end the rest.
const KEPT_MAX: usize = 10_000;

/// What the clones of a client have under way in the background.
#[derive(Clone)]
pub(crate) struct Background {
    state: Arc<State>,
}

struct State {
    /// How much it is.
    open: watch::Sender<usize>,
    /// Places for what outlasts an outage.
    kept: Semaphore,
    /// Something took longer than [`LAST_WAIT`]: the cluster is gone, and a thousand permits must not hold up the end of a program one after
    /// the other.
    is_hopeless: AtomicBool,
    unreported_work: UnreportedWork,
    /// What programs hold; with what they held until lately.
    held: Mutex<Vec<Weak<dyn Closable>>>,
    /// Counts how often the client was closed.
    closings: watch::Sender<u64>,
}

/// Something that a program holds until it drops it, or closes the client.
pub(crate) trait Closable: Send + Sync {
    fn close(&self);
}

impl Default for Background {
    fn default() -> Background {
        let state = State {
            open: watch::Sender::default(),
            kept: Semaphore::new(KEPT_MAX),
            is_hopeless: AtomicBool::new(false),
            unreported_work: UnreportedWork::default(),
            held: Mutex::default(),
            closings: watch::Sender::default(),
        };
        Background { state: Arc::new(state) }
    }
}

impl Background {
    /// Runs a task on `runtime`, whether or not a caller waits for it. Most programs end with the runtime that the caller is in, so the end of
    /// that waits a moment for it.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        runtime: &Handle,
        job: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let (open, state) = (self.open(), self.state.clone());
        let (finished, is_finished) = oneshot::channel::<()>();
        let running = runtime.spawn(async move {
            let done = job.await;
            state.is_hopeless.store(false, Ordering::Relaxed);
            drop((finished, open));
            done
        });
        if let Ok(caller) = Handle::try_current()
            && caller.id() != runtime.id()
        {
            let mut last_wait = LastWait { state: self.state.clone(), is_finished };
            caller.spawn(async move {
                // Ends with an error, as nothing is ever sent.
                let _ = (&mut last_wait.is_finished).await;
            });
        }
        running
    }

    /// Something is under way until this is dropped.
    pub(crate) fn open(&self) -> Open {
        self.state.open.send_modify(|open| *open += 1);
        Open(self.clone())
    }

    /// A place for something that is to outlast an outage; none when there is too much of it.
    pub(crate) fn outlast_outage(&self) -> Option<SemaphorePermit<'_>> {
        self.state.kept.try_acquire().ok()
    }

    pub(crate) fn unreported_work(&self) -> &UnreportedWork {
        &self.state.unreported_work
    }

    /// Ends this when the client is closed, unless it was dropped before.
    pub(crate) fn hold(&self, closable: Weak<dyn Closable>) {
        let mut held = self.state.held.lock();
        // When it is full, and then with room for as many again: so each is looked at a few times only.
        if held.len() == held.capacity() {
            held.retain(|closable| closable.strong_count() > 0);
            let alive = held.len();
            held.reserve(alive.max(16));
        }
        held.push(closable);
    }

    /// Resolves when the client is closed next.
    pub(crate) fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut closings = self.state.closings.subscribe();
        async move {
            if closings.changed().await.is_err() {
                pending().await
            }
        }
    }

    /// Gives back what is held, and ends requests that wait.
    pub(crate) fn close(&self) {
        self.state.closings.send_modify(|closings| *closings += 1);
        let held = mem::take(&mut *self.state.held.lock());
        held.iter().filter_map(Weak::upgrade).for_each(|closable| closable.close());
        self.state.unreported_work.flush();
    }

    /// Waits until nothing is under way.
    pub(crate) async fn idle(&self) {
        // Fails only when the sender is gone, which is held here.
        let _ = self.state.open.subscribe().wait_for(|open| *open == 0).await;
    }
}

/// Something that is under way.
pub(crate) struct Open(Background);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.state.open.send_modify(|open| *open -= 1);
    }
}

/// A part of a task in the program's runtime. When that is dropped before the job is finished, the runtime ends.
struct LastWait {
    state: Arc<State>,
    is_finished: oneshot::Receiver<()>,
}

impl Drop for LastWait {
    fn drop(&mut self) {
        let is_open =
            |job: &mut oneshot::Receiver<()>| job.try_recv() == Err(oneshot::error::TryRecvError::Empty);
        self.state.unreported_work.flush();
        let mut left = LAST_WAIT;
        while is_open(&mut self.is_finished)
            && !self.state.is_hopeless.load(Ordering::Relaxed)
            && !thread::panicking()
        {
            thread::sleep(LOOK_EVERY);
            left = left.saturating_sub(LOOK_EVERY);
            if left.is_zero() {
                self.state.is_hopeless.store(true, Ordering::Relaxed);
            }
        }
    }
}
