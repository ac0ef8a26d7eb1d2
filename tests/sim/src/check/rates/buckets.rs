//! Models of token buckets and leaky buckets, written from their documentation.
//!
//! To avoid fractions, a *scaled* amount is multiplied by the bucket's period in nanoseconds. A bucket that
//! gains 2 tokens per period thus gains exactly 2 scaled units per nanosecond. `grant` returns an error if
//! the grant exceeds the limit.

use tollgate_limiter::{ClusterTime, LeakyBucket, TokenBucket};

/// A token bucket that starts full and must never go negative. Equivalently, at most `capacity + T ·
/// refill_amount / refill_period` tokens are taken in any interval T.
pub(super) struct TokenBucketModel {
    scaled_level: i128,
    updated_at: ClusterTime,
}

impl TokenBucketModel {
    pub(super) fn full(bucket: &TokenBucket, now: ClusterTime) -> TokenBucketModel {
        TokenBucketModel { scaled_level: scaled(bucket.capacity, bucket.refill_period.0), updated_at: now }
    }

    pub(super) fn grant(
        &mut self,
        bucket: &TokenBucket,
        weight: u64,
        now: ClusterTime,
    ) -> Result<(), String> {
        self.refill(bucket, now);
        let level_before = self.scaled_level;
        self.scaled_level -= scaled(weight, bucket.refill_period.0);
        let period = i128::from(bucket.refill_period.0);
        if self.scaled_level < 0 {
            Err(format!("{weight} taken from a bucket of {}", level_before.div_euclid(period)))
        } else {
            Ok(())
        }
    }

    /// The number of whole tokens in the bucket, as of the last grant.
    pub(super) fn whole_tokens(&self, bucket: &TokenBucket) -> i64 {
        let left = self.scaled_level.div_euclid(i128::from(bucket.refill_period.0));
        i64::try_from(left).unwrap_or(i64::MAX)
    }

    /// Applies a new definition. The bucket keeps its tokens, up to the new capacity.
    ///
    /// A full bucket stays full, because it is indistinguishable from an unused bucket.
    pub(super) fn redefine(&mut self, old: &TokenBucket, new: &TokenBucket, now: ClusterTime) {
        self.refill(old, now);
        let full = scaled(new.capacity, new.refill_period.0);
        let is_full = self.scaled_level >= scaled(old.capacity, old.refill_period.0);
        let kept = rescaled(self.scaled_level, new.refill_period.0, old.refill_period.0);
        self.scaled_level = if is_full { full } else { kept.min(full) };
    }

    fn refill(&mut self, bucket: &TokenBucket, now: ClusterTime) {
        let gained = scaled(now.since(self.updated_at).0, bucket.refill_amount);
        self.scaled_level = (self.scaled_level + gained).min(scaled(bucket.capacity, bucket.refill_period.0));
        self.updated_at = now;
    }
}

/// A leaky bucket. Each grant creates a debt that drains at `amount` per period, and must be zero before the
/// next grant.
#[derive(Default)]
pub(super) struct LeakyBucketModel {
    scaled_debt: i128,
    updated_at: ClusterTime,
}

impl LeakyBucketModel {
    pub(super) fn grant(
        &mut self,
        bucket: &LeakyBucket,
        weight: u64,
        now: ClusterTime,
    ) -> Result<(), String> {
        self.drain(bucket, now);
        let too_early_ns = self.scaled_debt / i128::from(bucket.amount);
        let is_early = self.scaled_debt > 0;
        self.scaled_debt = scaled(weight, bucket.period.0);
        if is_early { Err(format!("granted {too_early_ns} ns too early")) } else { Ok(()) }
    }

    /// Applies a new definition. The debt remains, and drains at the new rate.
    pub(super) fn redefine(&mut self, old: &LeakyBucket, new: &LeakyBucket, now: ClusterTime) {
        self.drain(old, now);
        // Round down, so that rounding never causes a false violation.
        self.scaled_debt = self.scaled_debt * i128::from(new.period.0) / i128::from(old.period.0);
    }

    fn drain(&mut self, bucket: &LeakyBucket, now: ClusterTime) {
        self.scaled_debt = (self.scaled_debt - scaled(now.since(self.updated_at).0, bucket.amount)).max(0);
        self.updated_at = now;
    }
}

fn scaled(amount: u64, by: u64) -> i128 {
    i128::from(amount) * i128::from(by)
}

/// Converts a level from the `old` period to the `new` one: `scaled_level * new / old`, rounded up.
fn rescaled(scaled_level: i128, new: u64, old: u64) -> i128 {
    // Convert the whole tokens and the fraction separately, because `scaled_level * new` could overflow.
    let new = i128::from(new);
    let old = i128::from(old);
    (scaled_level.div_euclid(old)) * new + (scaled_level.rem_euclid(old) * new + old - 1) / old
}
