//! Shows the applied log entries to the simulator's checkers.

use tollgate_limiter::CommandResult;

use crate::entry::Entry;

/// A callback that receives every applied log entry, in order. The simulator's checkers use it to compare the
/// nodes, and to check the log against their own model. Production nodes have none.
pub type ApplyObserver = Box<dyn FnMut(Applied<'_>) + Send>;

/// A log entry that was applied, and its results.
#[derive(Clone, Copy, Debug)]
pub struct Applied<'a> {
    /// The entry's index in the log.
    pub index: u64,
    /// The log entry's term.
    pub term: u64,
    /// The decoded entry. `None` for a new leader's no-op, and for membership changes.
    pub entry: Option<&'a Entry>,
    /// The result of each command in the log entry.
    pub answers: &'a [CommandResult],
    /// The digest of the state after applying the log entry.
    pub digest: u64,
}
