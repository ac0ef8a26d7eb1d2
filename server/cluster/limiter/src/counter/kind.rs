//! The trait that every kind of rate counter implements.

use super::debit::DebitPosition;
use crate::model::{Nanos, Stamp};

/// The operations of a rate counter. Each kind of counter has its own parameter type. Callers must check that
/// `amount` is at most [`most`](super::most), the largest amount that the limit can grant to one request.
pub(super) trait Counter: Sized {
    type Params<'a>: Copy;

    /// Creates an unused counter.
    fn fresh(params: Self::Params<'_>, now: Stamp) -> Self;

    /// The earliest time, not before `from`, at which `amount` fits.
    fn earliest(&self, params: Self::Params<'_>, amount: u64, from: Stamp) -> Stamp;

    /// Debits `amount` without checking that it fits, and returns where it was counted.
    fn debit(&mut self, params: Self::Params<'_>, amount: u64, now: Stamp) -> DebitPosition;

    /// Reduces an earlier debit by the amount `surplus`. `position` identifies where that debit was counted.
    fn refund(&mut self, params: Self::Params<'_>, position: DebitPosition, surplus: u64, now: Stamp);

    /// Adds `extra` to the debit that was counted at `position`. Returns the new position of the whole debit.
    fn debit_extra(
        &mut self,
        params: Self::Params<'_>,
        position: DebitPosition,
        extra: u64,
        now: Stamp,
    ) -> DebitPosition;

    /// The amount that could be granted now. Negative if the counter is overdrawn.
    fn available(&self, params: Self::Params<'_>, now: Stamp) -> i128;

    /// The amount that counts against the limit now.
    fn used(&self, params: Self::Params<'_>, now: Stamp) -> u128;

    /// The time until the counter equals an unused counter, assuming no more debits.
    fn fresh_in(&self, params: Self::Params<'_>, now: Stamp) -> Nanos;

    /// Returns the counter adapted from the `old` to the `new` parameters, with its use kept.
    fn carry_over(&self, old: Self::Params<'_>, new: Self::Params<'_>, now: Stamp) -> Self;
}

/// The parameters of a window limit, together with the resource's dispatch tolerance.
#[derive(Debug)]
pub(super) struct WindowParams<'a, Window> {
    pub(super) window: &'a Window,
    /// The longest time from a grant until its call reaches the vendor.
    pub(super) tolerance: Nanos,
}

// Deriving `Clone` and `Copy` would require them of `Window` too, although only a reference is copied.
impl<Window> Clone for WindowParams<'_, Window> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Window> Copy for WindowParams<'_, Window> {}
