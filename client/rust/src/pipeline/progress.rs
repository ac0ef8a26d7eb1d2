//! The progress of a pipeline, and the failures of its tasks.

use std::{fmt, sync::Arc};

use crate::{
    answer::Answer,
    call::{CallError, Observation},
};

/// The task counts of a pipeline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Tasks that were read from the stream.
    pub taken: u64,
    /// Tasks that were read but have not started.
    pub queued: u64,
    /// Running tasks, including tasks that wait for a permit or a retry.
    pub running: u64,
    /// Tasks that succeeded.
    pub done: u64,
    /// Tasks that failed permanently.
    pub dead: u64,
    /// Tasks that were left unfinished because the pipeline was stopped. They go to the `dead_letters`
    /// function, if one is set.
    pub handed_back: u64,
    /// Calls to the vendor beyond the first of each task.
    pub retries: u64,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Progress { taken, queued, running, done, dead, handed_back, retries } = self;
        write!(
            f,
            "{done} of {taken} done, {dead} failed, {running} under way, {queued} queued, {retries} retries"
        )?;
        if *handed_back > 0 { write!(f, ", {handed_back} handed back") } else { Ok(()) }
    }
}

/// A task that failed permanently, or was left unfinished because the pipeline was stopped.
#[derive(Debug)]
#[non_exhaustive]
pub struct DeadLetter<T, E> {
    /// The task.
    pub task: Arc<T>,
    /// Why the task did not succeed.
    pub failure: Failure<E>,
    /// How many times the vendor was called for this task.
    pub tries: u32,
}

/// Why a task did not succeed.
#[derive(Debug)]
#[non_exhaustive]
pub enum Failure<E> {
    /// The task's call failed.
    Call(CallError<E>),
    /// The vendor responded with a status of 400 or above.
    Refused(Answer),
    /// The call returned `Ok`, but the returned value shows that the task failed or has an unknown outcome.
    NotDone(Observation),
    /// The pipeline was stopped before the task's first try or before a retry. The task itself has not
    /// failed.
    Stopped,
    /// The task's call panicked.
    Panicked,
}

impl<E: std::error::Error + 'static> std::error::Error for Failure<E> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Failure::Call(error) => Some(error),
            Failure::Refused(answer) => Some(answer),
            _ => None,
        }
    }
}

impl<E: fmt::Display> fmt::Display for Failure<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Call(error) => error.fmt(f),
            Failure::Refused(answer) => answer.fmt(f),
            Failure::NotDone(observation) => write!(f, "the task is not known to be done: {observation:?}"),
            Failure::Stopped => f.write_str("stopped before it was done"),
            Failure::Panicked => f.write_str("its call panicked"),
        }
    }
}
