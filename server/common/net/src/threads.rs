//! The threads that serve connections.
//!
//! A node divides its threads by kind of work. The thread that starts the node runs the Raft replica, the
//! limiter and the links to other nodes. (The documentation calls it the *ordered thread*.) The threads here
//! do everything for clients: TLS, HTTP, parsing, tokens, JSON and metrics pages. So no client can delay a
//! heartbeat.
//!
//! Each thread has a single-threaded runtime and keeps its connections, so their tasks never move between
//! threads. Calls and replies cross to and from the replica's thread in batches (the replica's `wake.rs`).

pub(crate) mod backlog;
mod lag;

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
};

use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::Semaphore,
    task::yield_now,
};
use tokio_util::sync::CancellationToken;

use crate::open_files::Descriptor;

/// The files that a tokio runtime keeps open. With many cores, they add up to much of a low limit.
const FILES_PER_RUNTIME: usize = 4;

/// Maximum number of connection threads that can be configured.
pub const COUNT_MAX: usize = 256;

/// Upper bound on the default number of connection threads. More would be idle, because the single thread
/// that runs Raft and the limiter is then the bottleneck.
const DEFAULT_COUNT_MAX: usize = 16;

/// The most tasks that a node's thread runs in one *round*, that is, between two polls for I/O. This is
/// tokio's default.
const TASKS_PER_ROUND_DEFAULT: u32 = 61;

/// A thread starts at most `tasks_per_round / TASKS_PER_START` new connections in a round: 4 by default. This
/// keeps a burst of new connections from starving the existing connections. See [`Start::Throttled`].
const TASKS_PER_START: u32 = 15;

/// Returns the default number of connection threads: the cores available under the process's affinity and
/// cgroup, less one for the thread that runs Raft and the limiter.
pub fn default_count() -> usize {
    thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).clamp(1, DEFAULT_COUNT_MAX))
}

/// Owns the connection threads. Dropping it stops them and closes their connections.
pub struct ThreadPool {
    threads: Threads,
    stop: CancellationToken,
    running: Vec<JoinHandle<()>>,
}

/// The runtimes of one or more threads, each with the number of connections and streams that it serves. Cheap
/// to clone.
#[derive(Clone)]
pub struct Threads(Arc<[Arc<Thread>]>);

struct Thread {
    runtime: Handle,
    /// The number of connections and streams that the thread serves.
    tasks: AtomicUsize,
    /// Limits how many `Start::Throttled` tasks start between two polls for I/O.
    starts: Semaphore,
}

/// When a task starts on its thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Start the task immediately.
    AtOnce,
    /// A thread starts only a few such tasks between two polls for I/O. So when thousands of clients connect
    /// at once, their handshakes do not starve the existing connections.
    Throttled,
}

/// Counts a task among the running tasks of its thread until it is dropped. New tasks go to the thread with
/// the fewest.
struct LoadGuard(Arc<Thread>);

impl ThreadPool {
    /// Starts `count` threads, at least one.
    pub fn start(count: usize) -> io::Result<ThreadPool> {
        ThreadPool::with_tasks_per_round(count, TASKS_PER_ROUND_DEFAULT)
    }

    /// Starts threads that run up to `tasks_per_round` ready tasks between two polls for I/O.
    pub fn with_tasks_per_round(count: usize, tasks_per_round: u32) -> io::Result<ThreadPool> {
        let mut runtimes = Vec::new();
        for _ in 0..count.max(1) {
            runtimes
                .push(Builder::new_current_thread().event_interval(tasks_per_round).enable_all().build()?);
        }
        let threads = Threads::of(runtimes.iter().map(|runtime| runtime.handle().clone()), tasks_per_round);
        let mut pool = ThreadPool { threads, stop: CancellationToken::new(), running: Vec::new() };
        for (index, runtime) in runtimes.into_iter().enumerate() {
            let stop = pool.stop.clone();
            let builder = thread::Builder::new().name(format!("connections-{index}"));
            pool.running.push(builder.spawn(move || run_until_stopped(runtime, &stop))?);
        }
        Ok(pool)
    }

    /// Returns a handle for spawning tasks on the pool's threads.
    pub fn threads(&self) -> &Threads {
        &self.threads
    }
}

/// The main function of a connection thread.
fn run_until_stopped(runtime: Runtime, stop: &CancellationToken) {
    let _descriptors = [(); FILES_PER_RUNTIME].map(|()| Descriptor::already_open());
    runtime.block_on(stop.cancelled());
    // Do not wait for blocking tasks. A metrics scrape may be waiting for the replica's thread, which is
    // waiting for this thread to exit, so waiting could deadlock.
    runtime.shutdown_background();
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        self.stop.cancel();
        // Ignore a panic here: the thread has already printed it.
        for thread in self.running.drain(..) {
            _ = thread.join();
        }
    }
}

impl Threads {
    /// Returns a set that contains only the calling thread.
    pub fn current() -> Threads {
        Threads::of([Handle::current()], TASKS_PER_ROUND_DEFAULT)
    }

    fn of(runtimes: impl IntoIterator<Item = Handle>, tasks_per_round: u32) -> Threads {
        let starts_per_round = (tasks_per_round / TASKS_PER_START).max(1) as usize;
        Threads(runtimes.into_iter().map(|runtime| Thread::new(runtime, starts_per_round)).collect())
    }

    /// The runtime of each thread.
    pub fn runtimes(&self) -> impl Iterator<Item = &Handle> {
        self.0.iter().map(|thread| &thread.runtime)
    }

    /// The runtime that accepts connections.
    pub fn first(&self) -> &Handle {
        &self.0[0].runtime
    }

    /// Runs a connection or a long stream on the thread with the fewest such tasks.
    pub fn spawn(&self, start: Start, task: impl Future<Output = ()> + Send + 'static) {
        let thread =
            self.0.iter().min_by_key(|thread| thread.tasks.load(Ordering::Relaxed)).unwrap_or(&self.0[0]);
        thread.tasks.fetch_add(1, Ordering::Relaxed);
        let load_guard = LoadGuard(thread.clone());
        thread.runtime.spawn(async move {
            if start == Start::Throttled {
                load_guard.0.admit_task().await;
            }
            task.await;
            drop(load_guard);
        });
    }
}

impl Thread {
    fn new(runtime: Handle, starts_per_round: usize) -> Arc<Thread> {
        Arc::new(Thread { runtime, tasks: AtomicUsize::new(0), starts: Semaphore::new(starts_per_round) })
    }

    /// Waits until a new task may start.
    async fn admit_task(&self) {
        // Hold a semaphore permit while yielding to the runtime, so that only a few new tasks start in each
        // round.
        let _admission = self.starts.acquire().await;
        yield_now().await;
    }
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.0.tasks.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
