//! The record that a permit keeps for each counter that it debited.

use minicbor::{Decode, Encode};

use crate::model::ClusterTime;

/// The amount that one permit debited from one counter, and where it was counted, so that the debit can be
/// corrected later.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Debit {
    #[n(0)]
    pub(super) amount: u64,
    #[n(1)]
    pub(super) position: DebitPosition,
}

impl Debit {
    /// The debited amount, including any corrections.
    pub fn amount(&self) -> u64 {
        self.amount
    }
}

/// Identifies the window or bucket entry in which a debit was counted, so that a refund can find it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum DebitPosition {
    /// The debit was counted in a token bucket or leaky bucket. `number` is its sequence number there, and
    /// `at` is its time.
    #[n(0)]
    Numbered {
        #[n(0)]
        at: ClusterTime,
        #[n(1)]
        number: u64,
    },
    /// The debit was counted in one or two calendar windows, which start at the wall times `first` and
    /// `second`.
    ///
    /// `period` distinguishes windows with the same start, in case the limit's period changes later. It is
    /// the period in ns, or a small code for days, weeks and months. It is `None` in debits from older
    /// versions.
    #[n(1)]
    Calendar {
        #[n(0)]
        first: i64,
        #[n(1)]
        second: Option<i64>,
        #[n(2)]
        period: Option<u64>,
    },
    /// The debit was counted in a window that opens with the first request. `window` is the time at which
    /// that window opened, and `at` is the time of the debit.
    #[n(2)]
    FirstRequest {
        #[n(0)]
        window: ClusterTime,
        #[n(1)]
        at: ClusterTime,
    },
    /// The debit was counted in a sliding window, in the time slice (sub-bucket) number `index`. Each slice
    /// is `width_ns` long.
    #[n(3)]
    Sliding {
        #[n(0)]
        width_ns: u64,
        #[n(1)]
        index: u64,
    },
    /// The counter no longer tracks where the debit was counted. The debit can still be increased, but not
    /// refunded.
    #[n(4)]
    Settled,
}
