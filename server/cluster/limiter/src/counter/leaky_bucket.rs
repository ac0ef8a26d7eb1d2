//! Leaky bucket: evenly paced, no bursts.
//!
//! **Guarantee:** after a grant of cost c, nothing is granted for `c · period / amount`. For example, at 10
//! per second, a call of cost 3 is followed by 300 ms without grants.
//!
//! This is the virtual scheduling form of the generic cell rate algorithm (ITU-T I.371, annex A) with a burst
//! tolerance of zero. The state is `next`, the earliest time of the next grant. Its unit is `1 / amount` ns,
//! so that `c · period / amount` needs no division or rounding. A grant at t requires `t · amount ≥ next`,
//! and then sets `next = t · amount + c · period`, which gives the guarantee.
//!
//! A grant is possible only after all earlier grants have drained from the bucket. So only the newest debit
//! can be refunded, which moves `next` back to where it would be without that debit.

use minicbor::{Decode, Encode};

use super::{
    debit::DebitPosition,
    kind::Counter,
    scale::{rescale_up, saturating_u64, scaled},
};
use crate::model::{ClusterTime, LeakyBucket, Nanos, Stamp};

/// The state of a leaky bucket.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LeakyBucketCounter {
    /// The earliest time of the next grant, in units of `1 / amount` ns of cluster time.
    #[n(0)]
    next: u128,
    /// When this counter was created. Older debits belong to a previous counter, which was dropped while it
    /// was idle.
    #[n(1)]
    created_at: ClusterTime,
    /// The number of debits so far, which is also the number of the next debit.
    #[n(2)]
    debits: u64,
}

impl LeakyBucketCounter {
    /// The amount that has yet to drain from the bucket, multiplied by the period in ns.
    fn undrained(&self, params: &LeakyBucket, now: ClusterTime) -> u128 {
        self.next.saturating_sub(scaled_time(params, now))
    }

    /// Delays the next grant by the time that `cost` takes to drain. Returns the debit's sequence number.
    fn spend(&mut self, params: &LeakyBucket, cost: u64, now: ClusterTime) -> u64 {
        let number = self.debits;
        self.next = self.next.max(scaled_time(params, now)).saturating_add(scaled(cost, params.period));
        self.debits += 1;
        number
    }
}

impl Counter for LeakyBucketCounter {
    type Params<'a> = &'a LeakyBucket;

    fn fresh(_: &LeakyBucket, now: Stamp) -> Self {
        LeakyBucketCounter { next: 0, created_at: now.cluster, debits: 0 }
    }

    fn earliest(&self, params: &LeakyBucket, _: u64, from: Stamp) -> Stamp {
        // A request of any cost must wait until the bucket has drained completely.
        from.after(self.fresh_in(params, from))
    }

    fn debit(&mut self, params: &LeakyBucket, cost: u64, now: Stamp) -> DebitPosition {
        let number = self.spend(params, cost, now.cluster);
        DebitPosition::Numbered { at: now.cluster, number }
    }

    fn refund(&mut self, params: &LeakyBucket, position: DebitPosition, surplus: u64, _: Stamp) {
        let DebitPosition::Numbered { at, number } = position else { return };
        let is_newest_debit = at >= self.created_at && number + 1 == self.debits;
        if is_newest_debit {
            self.next = self.next.saturating_sub(scaled(surplus, params.period));
        }
    }

    fn debit_extra(
        &mut self,
        params: &LeakyBucket,
        _: DebitPosition,
        extra: u64,
        now: Stamp,
    ) -> DebitPosition {
        self.spend(params, extra, now.cluster);
        // The debit now consists of two pieces, so mark it as no longer refundable.
        DebitPosition::Settled
    }

    /// The amount that can be granted now: the limit's whole amount if the bucket is empty, and 0 while an
    /// earlier grant is still draining. Negative if more than the limit's amount has yet to drain.
    fn available(&self, params: &LeakyBucket, now: Stamp) -> i128 {
        let amount = i128::from(params.amount);
        match self.used(params, now) {
            0 => amount,
            used => (amount - i128::try_from(used).unwrap_or(i128::MAX)).min(0),
        }
    }

    fn used(&self, params: &LeakyBucket, now: Stamp) -> u128 {
        self.undrained(params, now.cluster).div_ceil(u128::from(params.period.as_nanos()))
    }

    fn fresh_in(&self, params: &LeakyBucket, now: Stamp) -> Nanos {
        Nanos(saturating_u64(self.undrained(params, now.cluster).div_ceil(u128::from(params.amount))))
    }

    /// Keeps the amount that has yet to drain. From now on, it drains at the new rate.
    fn carry_over(&self, old: &LeakyBucket, new: &LeakyBucket, now: Stamp) -> Self {
        let undrained =
            rescale_up(self.undrained(old, now.cluster), new.period.as_nanos(), old.period.as_nanos());
        LeakyBucketCounter { next: scaled_time(new, now.cluster).saturating_add(undrained), ..*self }
    }
}

/// Converts `now` from nanoseconds to the unit in which the leaky bucket stores times, `1 / amount` ns. The
/// result is below 2^104.
fn scaled_time(params: &LeakyBucket, now: ClusterTime) -> u128 {
    u128::from(now.0) * u128::from(params.amount)
}
