//! Bounds how many tests of one process run a cluster at the same time.
//!
//! With many test threads, the clusters would otherwise run out of files, and starve each other into
//! elections.

use std::{
    cell::RefCell,
    sync::{Arc, LazyLock, Weak},
    thread,
};

use parking_lot::{Condvar, Mutex};
use tollgate_net::open_files;

/// An upper bound on the open files of one test, with its nodes and clients.
const FILES_PER_TEST: u64 = 256;

/// Tests mostly wait for timers, so several of them can share a processor.
const TESTS_PER_PROCESSOR: u64 = 2;

static FREE_TURNS: LazyLock<Mutex<u64>> = LazyLock::new(|| {
    let by_files = open_files::raise_limit().unwrap_or(u64::MAX) / FILES_PER_TEST;
    let processors = thread::available_parallelism().map_or(1, |count| count.get() as u64);
    Mutex::new(by_files.clamp(1, processors * TESTS_PER_PROCESSOR))
});
static TURN_ENDED: Condvar = Condvar::new();

thread_local! {
    static CURRENT_TURN: RefCell<Weak<Turn>> = const { RefCell::new(Weak::new()) };
}

/// A test's right to run clusters, until it is dropped.
pub struct Turn(());

impl Turn {
    /// Blocks until a turn is free. The clusters of one test share a turn, so that a test never waits for
    /// itself.
    pub fn take() -> Arc<Turn> {
        if let Some(turn) = CURRENT_TURN.with_borrow(Weak::upgrade) {
            return turn;
        }
        let mut free = FREE_TURNS.lock();
        TURN_ENDED.wait_while(&mut free, |free| *free == 0);
        *free -= 1;
        let turn = Arc::new(Turn(()));
        CURRENT_TURN.set(Arc::downgrade(&turn));
        turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *FREE_TURNS.lock() += 1;
        TURN_ENDED.notify_one();
    }
}
