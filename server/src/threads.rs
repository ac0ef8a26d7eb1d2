//! The threads that serve connections.
//!
//! A node divides its threads by kind of work. One *ordered thread*, which starts the node, runs the replica, the limiter and the
//! links to other nodes. The threads here do everything for clients: TLS, HTTP, parsing, tokens, JSON and metrics pages. So no client
//! can delay a heartbeat. Each has a single-threaded runtime and keeps its connections, so their tasks never move between cores.
//! Calls and replies cross between the threads in batches ([`tollgate_replica::wake`]).

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
};

use tokio::{
    runtime::{Builder, Handle},
    sync::Semaphore,
    task::yield_now,
};
use tokio_util::sync::CancellationToken;

/// The most threads that a configuration can ask for.
pub const COUNT_MAX: usize = 256;

/// The ordered thread cannot keep more threads than this busy.
const DEFAULT_COUNT_MAX: usize = 16;

/// Tasks that start [in turn](Start::InTurn) between two polls for I/O, which tokio makes after some 60 tasks.
const STARTS_PER_ROUND: usize = 4;

/// One thread for each core that the process may use, by its affinity and its cgroup, except the core of the ordered thread.
pub fn default_count() -> usize {
    thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).clamp(1, DEFAULT_COUNT_MAX))
}

/// Owns the threads. Dropping it ends them and closes their connections.
pub struct ThreadPool {
    threads: Threads,
    stop: CancellationToken,
    running: Vec<JoinHandle<()>>,
}

/// The runtimes of one or more threads, with their load. Cheap to clone.
#[derive(Clone)]
pub struct Threads(Arc<[Arc<Thread>]>);

struct Thread {
    runtime: Handle,
    tasks: AtomicUsize,
    starts: Semaphore,
}

/// When a task starts on its thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Before those that wait for their turn.
    AtOnce,
    /// A few in each round of the thread's tasks. When thousands of clients connect at once, their handshakes take turns with the
    /// calls on older connections.
    InTurn,
}

/// Counts a task on a thread, until it is dropped.
struct Seat(Arc<Thread>);

impl ThreadPool {
    /// Starts `count` threads, at least one.
    pub fn start(count: usize) -> io::Result<ThreadPool> {
        let runtimes = (0..count.max(1)).map(|_| Builder::new_current_thread().enable_all().build());
        let runtimes = runtimes.collect::<io::Result<Vec<_>>>()?;
        let threads = Threads::of(runtimes.iter().map(|runtime| runtime.handle().clone()));
        let mut pool = ThreadPool { threads, stop: CancellationToken::new(), running: Vec::new() };
        for (index, runtime) in runtimes.into_iter().enumerate() {
            let stop = pool.stop.clone();
            pool.running.push(thread::Builder::new().name(format!("connections-{index}")).spawn(
                move || {
                    runtime.block_on(stop.cancelled());
                    // A scrape may be waiting for the ordered thread, which waits for this one.
                    runtime.shutdown_background();
                },
            )?);
        }
        Ok(pool)
    }

    /// Where to run tasks.
    pub fn threads(&self) -> &Threads {
        &self.threads
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        self.stop.cancel();
        // A thread that has panicked has printed why.
        self.running.drain(..).for_each(|thread| _ = thread.join());
    }
}

impl Threads {
    /// The calling thread alone.
    pub fn current() -> Threads {
        Threads::of([Handle::current()])
    }

    fn of(runtimes: impl IntoIterator<Item = Handle>) -> Threads {
        let thread = |runtime| Thread {
            runtime,
            tasks: AtomicUsize::new(0),
            starts: Semaphore::new(STARTS_PER_ROUND),
        };
        Threads(runtimes.into_iter().map(thread).map(Arc::new).collect())
    }

    /// The runtime of each thread.
    pub fn runtimes(&self) -> impl Iterator<Item = &Handle> {
        self.0.iter().map(|thread| &thread.runtime)
    }

    /// The runtime that accepts connections.
    pub fn first(&self) -> &Handle {
        &self.0[0].runtime
    }

    /// Runs a connection or a long stream on the thread that has the fewest of them.
    pub fn spawn(&self, start: Start, task: impl Future<Output = ()> + Send + 'static) {
        let thread =
            self.0.iter().min_by_key(|thread| thread.tasks.load(Ordering::Relaxed)).unwrap_or(&self.0[0]);
        thread.tasks.fetch_add(1, Ordering::Relaxed);
        let seat = Seat(thread.clone());
        thread.runtime.spawn(async move {
            if start == Start::InTurn {
                let _turn = seat.0.starts.acquire().await;
                yield_now().await;
            }
            task.await;
            drop(seat);
        });
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.tasks.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
