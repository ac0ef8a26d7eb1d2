//! The arithmetic of use by others: the use of a limit by callers outside Tollgate. A counter holds that use
//! as one [`Debit`] beside the debits of our own permits.
//!
//! Use by others leaves a counter only as a refund of that debit. A refund never leaves more than the counter
//! would have had without the debit, so it cannot give back our own use.
//!
//! For example, if the vendor reports 30 fewer remaining calls than we count, that debit is 30.
//! `limits/vendor/probes.rs` decides when it grows or shrinks.

use super::{CounterParams, Debit, RateCounter, kind::WindowParams, parts_per_unit};
use crate::model::{LimitKind, Nanos, Stamp};

impl RateCounter {
    /// The remaining quota that we expect the vendor to have now. Unlike [`available`](Self::available), it
    /// has no margin for calls that are on their way. Negative if the counter is overdrawn.
    pub(crate) fn left_at_vendor(&self, params: CounterParams, now: Stamp) -> i64 {
        match (self, params.kind) {
            (RateCounter::TokenBucket(counter), LimitKind::TokenBucket(bucket)) => {
                counter.tokens_at_vendor(bucket, Nanos::ZERO, now.cluster)
            }
            _ => params.kind.amount().cast_signed().saturating_sub_unsigned(self.used(params, now)),
        }
    }

    /// Refunds as much of `debit` as still counts, by correcting its amount to 0.
    fn cancel(&mut self, params: CounterParams, mut debit: Debit, now: Stamp) {
        self.correct(params, &mut debit, 0, now);
    }

    /// Returns a copy of the counter in which `debit` is refunded.
    pub(crate) fn without(&self, params: CounterParams, debit: &Debit, now: Stamp) -> RateCounter {
        // Refund a token bucket as of its last change. A refund restarts the bucket's safety margin for calls
        // in flight, so a refund at `now` would make the computed waits depend on when this function is
        // called.
        let refunded_at = match self {
            RateCounter::TokenBucket(counter) => Stamp { cluster: counter.changed_at(), ..now },
            _ => now,
        };
        let mut counter = self.clone();
        counter.cancel(params, debit.clone(), refunded_at);
        // A refund can shorten a window that opens with the first request. The copy must close when the
        // original does.
        counter.align_window_with(self);
        counter
    }

    /// The part of `debit` that has neither expired nor been refilled.
    pub(crate) fn still_counts(&self, params: CounterParams, debit: &Debit, now: Stamp) -> u64 {
        let left_without = self.without(params, debit, now).left_at_vendor(params, now);
        u64::try_from(left_without.saturating_sub(self.left_at_vendor(params, now))).unwrap_or(0)
    }

    /// Adds `extra` to the use by others. Returns a debit that replaces `debit`, and covers both `extra` and
    /// the part of `debit` that still counts.
    pub(crate) fn enlarge(
        &mut self,
        params: CounterParams,
        mut debit: Debit,
        extra: u64,
        now: Stamp,
    ) -> Debit {
        let still_counted = self.still_counts(params, &debit, now);
        if still_counted == 0 {
            return self.debit(params, extra, now);
        }
        // In a fixed window, increase the existing debit. A new debit near the window's end would count the
        // whole amount in the next window too.
        if matches!(params.kind, LimitKind::FixedWindow(_)) {
            let amount = debit.amount.saturating_add(extra);
            self.correct(params, &mut debit, amount, now);
            self.note_extra_use(params, now);
            return debit;
        }
        // Otherwise replace the debit with a new one, which stays refundable as a whole.
        self.cancel(params, debit, now);
        self.debit(params, still_counted.saturating_add(extra), now)
    }

    /// Like [`used`](Self::used), but omits a partly refilled token.
    fn used_rounded_down(&self, params: CounterParams, now: Stamp) -> u64 {
        match params.kind {
            // A bucket counts in parts of a token. Round down, or a fraction of our own tokens would pass for
            // use by others.
            LimitKind::TokenBucket(bucket) => {
                let parts_per_token = parts_per_unit(params.kind);
                let parts_spent =
                    i128::from(bucket.capacity) * parts_per_token - self.parts_left(params, now);
                u64::try_from(parts_spent / parts_per_token).unwrap_or(0)
            }
            _ => self.used(params, now),
        }
    }

    /// Turns `amount`, which was debited in pieces at unknown times from `since` on, into a single debit that
    /// can be refunded. Log versions before 6 recorded only such a sum. The debit covers only the part that
    /// certainly still counts. Returns `None` if there is no such part.
    pub(crate) fn merge_debits(
        &mut self,
        params: CounterParams,
        amount: u64,
        since: Stamp,
        now: Stamp,
    ) -> Option<Debit> {
        // Compute a lower bound on the part that still counts: debit the whole amount from an empty counter
        // at the earliest possible time, and see how much of it is left now.
        let mut trial_counter = RateCounter::fresh(params, since);
        let earliest_debit = trial_counter.debit(params, amount, since);
        let still_counted = trial_counter.used_rounded_down(params, now);
        let amount = still_counted.min(self.used(params, now));
        if amount == 0 || !self.is_of_this_window(params, since, now) {
            return None;
        }

        // Take the amount out of the counter, and debit it again in one piece. A calendar window already has
        // it in one piece.
        match self {
            RateCounter::CalendarWindow(_) => return Some(Debit { amount, ..earliest_debit }),
            // Remove the amount from the oldest time slices. Even if they held our own use, that use then
            // expires no earlier than before.
            RateCounter::SlidingWindow(counter) => {
                let LimitKind::SlidingWindow(window) = params.kind else { return None };
                counter.remove_oldest(
                    WindowParams { window, tolerance: params.dispatch_tolerance },
                    amount,
                    now,
                );
            }
            _ => {
                // Debit 0 to get a current position in the counter, and refund `amount` at that position.
                let debit = Debit { amount, ..self.debit(params, 0, now) };
                self.cancel(params, debit, now);
            }
        }
        Some(self.debit(params, amount, now))
    }
}
