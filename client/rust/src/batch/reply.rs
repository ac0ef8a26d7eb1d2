//! A vendor's answer to a batch.

use crate::{
    answer::Answer,
    call::{Observation, Observe},
};

/// A vendor's answer to a batch: the overall response, and the result of each record, in order.
#[derive(Clone, Debug)]
pub struct BatchReply<T, E> {
    /// The answer as a whole.
    pub answer: Answer,
    /// One for each record.
    pub results: Vec<Result<T, E>>,
}

impl<T, E> Observe for BatchReply<T, E> {
    fn observe(&self) -> Observation {
        self.answer.observe()
    }
}
