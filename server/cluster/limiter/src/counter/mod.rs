//! The counters that implement the limits, one file for each kind. They use only integers, and take the time
//! as an argument.
//!
//! All rate counters have the same operations ([`RateCounter`]): find when an amount fits, debit it, correct
//! a debit, report the remaining capacity, and carry the state over to new parameters. `earliest` serves both
//! the decision ("does it fit now?" is `earliest(from) == from`) and `retry_after`, so the two can never
//! disagree. [`Slots`] has its own interface, because it counts slots that are held and not amounts that were
//! spent.
//!
//! Three rules hold for all kinds:
//!
//! * Rounding is always against the caller: waits are rounded up, refunds are rounded down.
//! * A refund never leaves more than the counter would have had without the debit. A bucket that has refilled
//!   since refunds nothing, and neither does a window that has passed: otherwise the amount could be spent a
//!   second time.
//! * An amount is at most [`MAX_AMOUNT`](crate::model::MAX_AMOUNT) = 10^12 and a period at most 400 days <
//!   2^55 ns. So an amount times a period is below 2^95, cluster time times an amount is below 2^104, and 128
//!   bits hold sums of millions of such products. Only the debt of an overdrawn counter has no bound of its
//!   own. It saturates at 2^128, which the fastest refill would take ten billion years to repay.
//!
//! A new kind of limit needs its own file here, and a variant of [`RateCounter`]. The compiler then names the
//! matches to extend: most are in this folder, and two files of `query` predict the kind's waits. Also review
//! the places that treat one kind specially: search for the most similar kind's name.

use crate::model::{FixedWindow, LimitKind, LogVersion, Nanos, SlidingWindow};

mod calendar;
mod calendar_window;
mod counts_for;
mod debit;
mod dips;
mod first_request_window;
mod kind;
mod leaky_bucket;
mod others;
mod rate;
mod scale;
mod share;
mod size;
mod slab;
mod sliding_window;
mod slots;
mod token_bucket;
mod wall_step;

pub(crate) use counts_for::{counts_for, counts_since, most_within};
pub use debit::Debit;
pub use rate::RateCounter;
pub use share::ReserveDebit;
pub(crate) use share::{aligned_with_limit, parts_per_unit, share_parts};
pub(crate) use size::counter_bytes;
pub use slots::{SlotHolder, Slots};
pub(crate) use wall_step::WallStep;

/// The parameters of a counter: the limit's own parameters and the resource's dispatch tolerance.
#[derive(Clone, Copy, Debug)]
pub struct CounterParams<'a> {
    /// The limit's algorithm and its parameters.
    pub kind: &'a LimitKind,
    /// The longest time between a grant and the call's arrival at the vendor. A window limit counts a call in
    /// every window that the call could reach within this time.
    pub dispatch_tolerance: Nanos,
}

impl CounterParams<'_> {
    /// Whether a counter with these parameters can be used with `new` as it is. A window stores only what was
    /// granted, so a change of its amount takes no time, however many subjects it counts.
    pub(crate) fn keeps_counters_for(self, new: CounterParams, version: LogVersion) -> bool {
        let differs_only_in_amount = match (self.kind, new.kind) {
            (LimitKind::SlidingWindow(old), LimitKind::SlidingWindow(new)) => {
                *new == SlidingWindow { amount: new.amount, ..*old }
            }
            (LimitKind::FixedWindow(old), LimitKind::FixedWindow(new)) => {
                *new == FixedWindow { amount: new.amount, ..old.clone() }
            }
            _ => false,
        };
        let has_same_counters = self.kind == new.kind
            || (differs_only_in_amount && version >= LogVersion::NEW_AMOUNTS_KEEP_WINDOWS);
        has_same_counters && self.dispatch_tolerance == new.dispatch_tolerance
    }
}

/// The largest amount that the limit can grant to one request. `None` for a concurrency limit, where each
/// permit takes one slot.
pub fn most(kind: &LimitKind) -> Option<u64> {
    match kind {
        LimitKind::TokenBucket(bucket) => Some(bucket.capacity),
        LimitKind::LeakyBucket(bucket) => Some(bucket.amount),
        LimitKind::FixedWindow(window) => Some(window.amount),
        LimitKind::SlidingWindow(window) => Some(window.amount),
        LimitKind::Concurrency(_) => None,
    }
}
