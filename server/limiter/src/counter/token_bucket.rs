//! Token bucket: bursts up to a capacity, refilled evenly.
//!
//! **Guarantee:** in any interval T it grants at most `capacity + T · refill_amount / refill_period`.
//!
//! What is kept is not the level but what is missing from it, in units of which one token is `refill_period` (in ns) and
//! each nanosecond refills `refill_amount`: no division, so no rounding, ever. A grant of c needs
//! `spent + c · P ≤ capacity · P`.
//!
//! *Proof.* Let c₁…cₙ be granted at t₁ ≤ … ≤ tₙ. Between grants `spent` falls by at most `refill_amount` a nanosecond
//! and never below zero, so just after the last grant `spent ≥ Σ cᵢ · P − (tₙ − t₁) · refill_amount`; and it is at most
//! `capacity · P`, because the last grant was let through. A refund never takes `spent` below what it would
//! be without that debit (see `dips.rs`), so the same holds of the grants that remain.
//!
//! **Late calls.** The vendor's bucket meets calls up to the dispatch tolerance D after their grants, so those of D and the
//! next ones can arrive together. What was refilled within the last D is therefore kept back: after a burst, refill counts
//! from D later on. Then calls that arrive in any interval T are at most the capacity and what is refilled in T, too.
//!
//! *Proof.* Let b be what was spent at t − D, and g what was granted since. Grants up to t that arrive in an interval T were
//! made in one of T + D; so they are at most b + g and what was refilled in T. A grant is let through if b + g stays within
//! the capacity. And b + g is what is spent at t, and what was refilled since t − D: at most `kept_back`, and at most
//! `refilled`, all that was refilled since the bucket was full for D.
//!
//! At most half of the capacity is kept back. A smaller bucket would lose a part of its rate otherwise.

use minicbor::{Decode, Encode};

use super::{
    debit::Place,
    dips::Dips,
    kind::Counter,
    scale::{div_floor, rescale_down, rescale_up, saturating_u64, scaled},
};
use crate::model::{ClusterTime, Nanos, Stamp, TokenBucket};

/// The state of a token bucket.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TokenBucketCounter {
    /// Missing from the capacity at `at`; above the capacity when in debt.
    #[n(0)]
    spent: u128,
    #[n(1)]
    at: ClusterTime,
    /// Debits from before this moment belong to an earlier counter, which was dropped when it was full.
    #[n(2)]
    born: ClusterTime,
    /// Debits so far: the number of the next.
    #[n(3)]
    debits: u64,
    #[n(4)]
    dips: Dips,
    /// What was refilled since the bucket was last full for as long as calls can be late. Absent where late calls do not count.
    #[n(5)]
    refilled: Option<u128>,
}

/// A bucket, and how late its calls can arrive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Params<'a> {
    pub(super) bucket: &'a TokenBucket,
    pub(super) tolerance: Nanos,
}

impl Params<'_> {
    /// What is refilled while calls can be on their way, in parts.
    fn kept_back(self) -> u128 {
        let Params { bucket, tolerance } = self;
        let refilled = u128::from(tolerance.as_nanos()) * u128::from(bucket.refill_amount);
        refilled.min(scaled(bucket.capacity.saturating_sub(1), bucket.refill_period) / 2)
    }
}

impl TokenBucketCounter {
    /// Whether calls count wherever they may arrive, from now on.
    pub(super) fn expect_late_calls(&mut self, expects: bool) {
        let expects = expects && !crate::seeded_bug!("no-room-for-late-calls");
        self.refilled = expects.then(|| self.refilled.unwrap_or(0));
    }

    /// What is missing from the capacity and what is kept back, as long as nothing but time passes.
    fn in_use(&self, params: Params, now: ClusterTime) -> u128 {
        self.falling(params, now).min(self.spent.saturating_add(self.refilled.unwrap_or(0)))
    }

    fn falling(&self, params: Params, now: ClusterTime) -> u128 {
        let kept_back = if self.refilled.is_some() { params.kept_back() } else { 0 };
        let elapsed = u128::from(now.since(self.at).as_nanos());
        let refilled = elapsed * u128::from(params.bucket.refill_amount);
        self.spent.saturating_add(kept_back).saturating_sub(refilled)
    }

    fn refill(&mut self, params: &TokenBucket, now: ClusterTime) {
        let spent = self.spent_at(params, now);
        let refilled = self.spent - spent;
        self.refilled = self.refilled.map(|before| before.saturating_add(refilled));
        (self.spent, self.at) = (spent, now);
    }

    fn spent_at(&self, params: &TokenBucket, now: ClusterTime) -> u128 {
        let elapsed = u128::from(now.since(self.at).as_nanos());
        self.spent.saturating_sub(elapsed * u128::from(params.refill_amount))
    }

    /// What is left, in parts: units of which one token is the refill period (in ns). Negative in debt.
    pub(super) fn parts_left(&self, params: &TokenBucket, now: ClusterTime) -> i128 {
        let capacity = scaled(params.capacity, params.refill_period).cast_signed();
        capacity - i128::try_from(self.spent_at(params, now)).unwrap_or(i128::MAX)
    }

    /// What a vendor who serves nobody else had left so long ago. All calls may have arrived by then: nothing is kept back.
    pub(super) fn left_to_vendor(&self, params: &TokenBucket, ago: Nanos, now: ClusterTime) -> i64 {
        let period = params.refill_period.as_nanos();
        let refilled = u128::from(ago.as_nanos()) * u128::from(params.refill_amount);
        let refilled = i64::try_from(refilled.div_ceil(u128::from(period.max(1)))).unwrap_or(i64::MAX);
        let left = div_floor(self.parts_left(params, now), period);
        let left = i64::try_from(left).unwrap_or(if left < 0 { i64::MIN } else { i64::MAX });
        left.saturating_sub(refilled)
    }

    /// Debits so many parts.
    pub(super) fn debit_parts(&mut self, params: &TokenBucket, parts: u128, now: ClusterTime) -> Place {
        let number = self.debits;
        self.refill(params, now);
        self.dips.record(number, self.spent);
        self.spent = self.spent.saturating_add(parts);
        self.debits += 1;
        Place::Numbered { at: now, number }
    }

    /// Refunds so many parts of a debit, as far as they were not refilled since.
    pub(super) fn refund_parts(&mut self, params: &TokenBucket, place: Place, parts: u128, now: ClusterTime) {
        let Place::Numbered { at, number } = place else { return };
        if at < self.born {
            return;
        }
        let given = self.dips.refund(number, parts);
        self.refill(params, now);
        self.spent = self.spent.saturating_sub(given);
    }
}

impl Counter for TokenBucketCounter {
    type Params<'a> = Params<'a>;

    fn fresh(_: Params, now: Stamp) -> Self {
        let (at, born) = (now.cluster, now.cluster);
        TokenBucketCounter { spent: 0, at, born, debits: 0, dips: Dips::default(), refilled: None }
    }

    fn earliest(&self, params: Params, amount: u64, from: Stamp) -> Stamp {
        let room = scaled(params.bucket.capacity - amount, params.bucket.refill_period);
        if self.in_use(params, from.cluster) <= room {
            return from;
        }
        from.after(refill_time(params.bucket, self.falling(params, from.cluster) - room))
    }

    fn debit(&mut self, params: Params, amount: u64, now: Stamp) -> Place {
        let has_rested = self.in_use(params, now.cluster) == 0;
        let parts = scaled(amount, params.bucket.refill_period);
        let place = self.debit_parts(params.bucket, parts, now.cluster);
        if has_rested {
            self.refilled = self.refilled.map(|_| 0);
        }
        place
    }

    fn refund(&mut self, params: Params, place: Place, surplus: u64, now: Stamp) {
        let parts = scaled(surplus, params.bucket.refill_period);
        self.refund_parts(params.bucket, place, parts, now.cluster);
    }

    fn debit_extra(&mut self, params: Params, _: Place, extra: u64, now: Stamp) -> Place {
        self.debit_parts(params.bucket, scaled(extra, params.bucket.refill_period), now.cluster);
        Place::Settled
    }

    fn available(&self, params: Params, now: Stamp) -> i128 {
        let capacity = scaled(params.bucket.capacity, params.bucket.refill_period).cast_signed();
        let in_use = i128::try_from(self.in_use(params, now.cluster)).unwrap_or(i128::MAX);
        div_floor(capacity - in_use, params.bucket.refill_period.as_nanos())
    }

    fn used(&self, params: Params, now: Stamp) -> u128 {
        self.in_use(params, now.cluster).div_ceil(u128::from(params.bucket.refill_period.as_nanos()))
    }

    fn fresh_in(&self, params: Params, now: Stamp) -> Nanos {
        match self.in_use(params, now.cluster) {
            0 => Nanos::ZERO,
            _ => refill_time(params.bucket, self.falling(params, now.cluster)),
        }
    }

    /// Keeps what is left, at most the new capacity: of a larger capacity the difference counts as spent.
    fn carry(&self, old: Params, new: Params, now: Stamp) -> Self {
        let (old, new) = (old.bucket, new.bucket);
        let (old_period, new_period) = (old.refill_period.as_nanos(), new.refill_period.as_nanos());
        let before = self.spent_at(old, now.cluster);
        let spent = rescale_up(before, new_period, old_period)
            .saturating_add(scaled(new.capacity, new.refill_period))
            .saturating_sub(scaled(old.capacity, new.refill_period));
        let mut dips = self.dips.rescaled(|spent| rescale_down(spent, new_period, old_period));
        dips.record(self.debits, spent.min(rescale_down(before, new_period, old_period)));
        let refilled = self.refilled.map(|refilled| refilled.saturating_add(self.spent - before));
        let refilled = refilled.map(|refilled| rescale_up(refilled, new_period, old_period));
        TokenBucketCounter { spent, at: now.cluster, dips, refilled, ..*self }
    }
}

/// How long it takes to refill `spent`, rounded up.
fn refill_time(params: &TokenBucket, spent: u128) -> Nanos {
    Nanos(saturating_u64(spent.div_ceil(u128::from(params.refill_amount))))
}
