//! A test hook that makes a template's change spread slowly.
//!
//! When a template changes, each Raft log entry updates only a bounded number of instances. The simulator
//! lowers that bound, so that it can test half-applied changes with only a few instances. Builds without
//! debug assertions ignore the setting.

use std::cell::Cell;

thread_local! {
    static VISITED_PER_ENTRY: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Calls `run`, and makes every limiter on the current thread visit at most `visited_per_entry` instances in
/// a log entry.
pub fn with_instances_per_entry<T>(visited_per_entry: Option<usize>, run: impl FnOnce() -> T) -> T {
    // Clears the setting when dropped, even if `run` panics.
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            VISITED_PER_ENTRY.set(None);
        }
    }
    VISITED_PER_ENTRY.set(visited_per_entry);
    let _reset = Reset;
    run()
}

/// The number that [`with_instances_per_entry`] has set for this thread, or else `usual`.
pub(crate) fn visited_per_entry(usual: usize) -> usize {
    if cfg!(debug_assertions) { VISITED_PER_ENTRY.get().unwrap_or(usual) } else { usual }
}
