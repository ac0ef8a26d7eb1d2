//! What a shared call leaves for the other callers.

use std::time::Duration;

use super::observe::Observation;
use crate::permit::kept_result::KeptResult;

/// What others have of a call.
pub(super) struct Sharing<T> {
    pub(super) keep_for: Duration,
    /// The part of what a try returned that is for all.
    pub(super) bytes: fn(&T) -> Option<Vec<u8>>,
    /// Nobody is to make the call again that may have been carried out.
    pub(super) is_made_once: bool,
}

impl<T> Sharing<T> {
    /// What others have when nobody has heard how the call went.
    pub(super) fn unless_heard(&self) -> Option<KeptResult> {
        self.is_made_once.then(|| KeptResult::outcome_unknown(self.keep_for))
    }

    /// What others have when it went so; none: the next one makes it.
    pub(super) fn result(&self, value: Option<&T>, observation: &Observation) -> Option<KeptResult> {
        let may_be_done = match observation {
            Observation::Answered(answer) => matches!(answer.status(), 0..400 | 500..),
            Observation::Unanswered | Observation::NoConnection | Observation::Failed => true,
            Observation::Unreached | Observation::Unsent | Observation::Unneeded => false,
        };
        let known = value.and_then(self.bytes).map(|bytes| KeptResult { bytes, keep_for: self.keep_for });
        known.or_else(|| self.unless_heard().filter(|_| may_be_done))
    }
}
