//! How much of an old debit a token bucket can still refund.
//!
//! A full bucket discards its refill. If the bucket was full at any time after a debit, refill has already
//! replaced that debit, and refunding it would create tokens. For example, with capacity 10: take 5, wait
//! until the bucket is full, take 10, refund the 5 and take them again. That grants 15 in an instant.
//!
//! A debit can refund only the difference between the actual bucket and the bucket as it would be without the
//! debit. This difference starts at the debit's amount and shrinks whenever the bucket without the debit
//! would be full, so it is
//!
//! > min(amount, the lowest value of `spent` at any time since the debit),
//!
//! where `spent` is the amount that is missing from a full bucket.
//!
//! `spent` only falls between debits, so its low points (*dips*) lie just before debits. For any debit, only
//! the lowest later dip matters. So a new dip replaces all earlier dips that are not lower: of the dips 2, 7
//! and 4, only 2 and 4 are kept.

use minicbor::{Decode, Encode};

/// The maximum number of low points of a token bucket's `spent` that are stored to compute refunds.
///
/// Beyond this number, the newest low points are merged, which can only make refunds smaller.
const DIPS_MAX: usize = 64;

/// The moments at which a token bucket was closest to full. They limit refunds, because the part of a debit
/// that has been refilled since must not be refunded as well.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Dips {
    /// The bucket was completely full just before the debit with this sequence number, so no earlier debit
    /// can be refunded.
    #[n(0)]
    refilled_before: u64,
    /// The recorded low points of the bucket's spent amount, oldest first. Each has a higher `spent` than the
    /// one before it.
    #[n(1)]
    stack: Vec<Dip>,
}

/// A moment at which a token bucket was close to full: only `spent` was missing, just before debit number
/// `next_debit`. The refund of any earlier debit is capped at `spent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Dip {
    #[n(0)]
    next_debit: u64,
    #[n(1)]
    spent: u128,
}

impl Dips {
    /// Records how much was missing from the token bucket (`spent`) just before a debit. `next_debit` is that
    /// debit's sequence number.
    pub(super) fn record(&mut self, next_debit: u64, spent: u128) {
        if spent == 0 {
            self.refilled_before = next_debit;
            self.stack.clear();
            return;
        }
        // Drop earlier dips whose `spent` is at least as high, because the new dip caps the same refunds at
        // least as tightly.
        while self.stack.last().is_some_and(|dip| dip.spent >= spent) {
            self.stack.pop();
        }
        if self.stack.len() < DIPS_MAX {
            self.stack.push(Dip { next_debit, spent });
        } else if let Some(newest) = self.stack.last_mut() {
            // The stack is full, so merge the new dip into the newest stored dip, and keep that dip's lower
            // `spent`.
            newest.next_debit = next_debit;
        }
    }

    /// Computes how much of `surplus` can be refunded for the debit `debit_number`, and updates the history
    /// as if the debit had been that much smaller. Tokens that the bucket has refilled since are not
    /// refunded. The caller must cap the result, which may exceed the amount that is missing from the bucket
    /// now.
    pub(super) fn refund(&mut self, debit_number: u64, surplus: u128) -> u128 {
        if debit_number < self.refilled_before {
            return 0;
        }

        // The first dip after the debit is the lowest, and caps the refund.
        let first_later = self.stack.partition_point(|dip| dip.next_debit <= debit_number);
        let Some(lowest_later) = self.stack.get(first_later) else { return surplus };
        let refunded = surplus.min(lowest_later.spent);
        for dip in &mut self.stack[first_later..] {
            dip.spent -= refunded;
        }

        // Keep the stack ascending: drop the earlier dips that are no longer lower.
        let lowest_later_spent = self.stack[first_later].spent;
        let first_obsolete = self.stack[..first_later].partition_point(|dip| dip.spent < lowest_later_spent);
        self.stack.drain(first_obsolete..first_later);
        refunded
    }

    /// Converts the recorded amounts to new units after the token bucket's refill period has changed.
    /// `rescale` must round down, so that refunds cannot grow.
    pub(super) fn rescaled(&self, rescale: impl Fn(u128) -> u128) -> Dips {
        let stack = self
            .stack
            .iter()
            .map(|dip| Dip { next_debit: dip.next_debit, spent: rescale(dip.spent) })
            .collect();
        Dips { refilled_before: self.refilled_before, stack }
    }
}
