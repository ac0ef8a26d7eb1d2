//! What every kind of rate counter implements.

use super::debit::Place;
use crate::model::{Nanos, Stamp};

/// What each kind implements, on its own parameters. Callers have checked that `amount` is at most
/// [`most`](super::most).
pub(super) trait Counter: Sized {
    type Params<'a>: Copy;

    fn fresh(params: Self::Params<'_>, now: Stamp) -> Self;
    fn earliest(&self, params: Self::Params<'_>, amount: u64, from: Stamp) -> Stamp;
    fn debit(&mut self, params: Self::Params<'_>, amount: u64, now: Stamp) -> Place;
    /// Takes `surplus` off what was counted at `place`.
    fn refund(&mut self, params: Self::Params<'_>, place: Place, surplus: u64, now: Stamp);
    /// Counts `extra` on top of what was counted at `place`. Returns where the whole is from now on.
    fn debit_extra(&mut self, params: Self::Params<'_>, place: Place, extra: u64, now: Stamp) -> Place;
    fn available(&self, params: Self::Params<'_>, now: Stamp) -> i128;
    fn used(&self, params: Self::Params<'_>, now: Stamp) -> u128;
    fn fresh_in(&self, params: Self::Params<'_>, now: Stamp) -> Nanos;
    fn carry(&self, old: Self::Params<'_>, new: Self::Params<'_>, now: Stamp) -> Self;
}

/// A kind of window with the tolerance that its calls are dispatched within.
#[derive(Debug)]
pub(super) struct Tolerant<'a, Window> {
    pub(super) window: &'a Window,
    pub(super) tolerance: Nanos,
}

impl<Window> Clone for Tolerant<'_, Window> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Window> Copy for Tolerant<'_, Window> {}
