//! A vendor's answer to a batch.

use crate::{
    answer::Answer,
    call::{Observation, Observe},
};

/// What a vendor answered to a batch: what it said as a whole, and what became of each record, in their order.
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
