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

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

/// The most threads that a configuration can ask for.
pub const COUNT_MAX: usize = 256;

/// The ordered thread cannot keep more threads than this busy.
const DEFAULT_COUNT_MAX: usize = 16;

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
pub struct Threads(Arc<[Thread]>);

struct Thread {
    runtime: Handle,
    seats: AtomicUsize,
}

/// Counts one connection or stream on a thread, until it is dropped.
pub struct Seat {
    threads: Threads,
    index: usize,
}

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
        Threads(runtimes.into_iter().map(|runtime| Thread { runtime, seats: AtomicUsize::new(0) }).collect())
    }

    /// The runtime of each thread, by index.
    pub fn runtimes(&self) -> impl Iterator<Item = &Handle> {
        self.0.iter().map(|thread| &thread.runtime)
    }

    /// The runtime that accepts connections.
    pub fn first(&self) -> &Handle {
        &self.0[0].runtime
    }

    /// A seat on the thread with the fewest connections.
    pub fn least_busy(&self) -> Seat {
        let index =
            (0..self.0.len()).min_by_key(|index| self.0[*index].seats.load(Ordering::Relaxed)).unwrap_or(0);
        self.0[index].seats.fetch_add(1, Ordering::Relaxed);
        Seat { threads: self.clone(), index }
    }
}

impl Seat {
    /// The index of its thread.
    pub fn index(&self) -> usize {
        self.index
    }

    /// The runtime of its thread.
    pub fn runtime(&self) -> &Handle {
        &self.threads.0[self.index].runtime
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.threads.0[self.index].seats.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_goes_to_the_thread_with_the_fewest() {
        let pool = ThreadPool::start(3).unwrap();
        let mut seats: Vec<_> = (0..6).map(|_| pool.threads().least_busy()).collect();
        assert_eq!(seats.iter().map(Seat::index).collect::<Vec<_>>(), [0, 1, 2, 0, 1, 2]);
        seats.remove(4);
        let name = pool
            .threads()
            .least_busy()
            .runtime()
            .spawn(async { thread::current().name().map(str::to_owned) });
        assert_eq!(name.await.unwrap().as_deref(), Some("connections-1"));
    }
}
