//! Constructors for the kinds of limit. They give each optional setting its neutral value, so a new setting
//! changes no test that does not use it.

use super::{Anchor, Concurrency, FixedWindow, LeakyBucket, Nanos, SlidingWindow, TokenBucket};

impl TokenBucket {
    /// A bucket that holds `capacity` tokens, and gains `refill_amount` in each `refill_period`.
    pub const fn new(capacity: u64, refill_amount: u64, refill_period: Nanos) -> TokenBucket {
        TokenBucket { capacity, refill_amount, refill_period }
    }
}

impl LeakyBucket {
    /// A bucket that spreads `amount` evenly over each `period`.
    pub const fn new(amount: u64, period: Nanos) -> LeakyBucket {
        LeakyBucket { amount, period }
    }
}

impl FixedWindow {
    /// A window that allows for no skew of the vendor's clock.
    pub const fn new(amount: u64, period: Nanos, anchor: Anchor) -> FixedWindow {
        FixedWindow { amount, period, anchor, max_clock_skew: Nanos::ZERO }
    }
}

impl SlidingWindow {
    /// A window that divides its `period` into `resolution` parts.
    pub const fn new(amount: u64, period: Nanos, resolution: u32) -> SlidingWindow {
        SlidingWindow { amount, period, resolution }
    }
}

impl Concurrency {
    /// Slots for which `lease` is both the default and the longest lease. A slot is free as soon as its lease
    /// ends.
    pub const fn new(slots: u32, lease: Nanos) -> Concurrency {
        Concurrency {
            slots,
            lease_default: lease,
            lease_max: lease,
            grace: Nanos::ZERO,
            counts_after: Nanos::ZERO,
            quarantine: Nanos::ZERO,
            unanswered_hold: None,
        }
    }
}
