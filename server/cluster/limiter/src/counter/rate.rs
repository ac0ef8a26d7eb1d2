//! A counter for any kind of rate limit. Dispatches each operation to the implementation for that kind.
//!
//! Throughout, `params` holds the limit's definition and the *dispatch tolerance*: the longest time from a grant until its call
//! reaches the vendor. A fixed window's *anchor* says where its windows begin, such as at midnight or with the first request.

use minicbor::{Decode, Encode};

use super::{
    CounterParams,
    calendar_window::CalendarWindowCounter,
    debit::{Debit, DebitPosition},
    first_request_window::FirstRequestWindowCounter,
    kind::{Counter, WindowParams},
    leaky_bucket::LeakyBucketCounter,
    most,
    scale::saturating_u64,
    sliding_window::SlidingWindowCounter,
    token_bucket::{self, TokenBucketCounter},
};
use crate::model::{Anchor, ClusterTime, FixedWindow, LeakyBucket, LimitKind, Nanos, SlidingWindow, Stamp};

/// The state of one rate limit for one key, consumer or subject, or for the whole resource. Callers must pass timestamps that
/// never go backwards, and the parameters with which the counter was created or to which it was last carried over.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RateCounter {
    /// The counter of a token bucket.
    #[n(0)]
    TokenBucket(#[n(0)] TokenBucketCounter),
    /// The counter of a leaky bucket.
    #[n(1)]
    LeakyBucket(#[n(0)] LeakyBucketCounter),
    /// The counter of a fixed window that is aligned to the Unix epoch or to midnight.
    #[n(2)]
    CalendarWindow(#[n(0)] CalendarWindowCounter),
    /// The counter of a fixed window that opens with the first request.
    #[n(3)]
    FirstRequestWindow(#[n(0)] FirstRequestWindowCounter),
    /// The counter of a sliding window.
    #[n(4)]
    SlidingWindow(#[n(0)] SlidingWindowCounter),
}

/// Evaluates `$body` with the concrete counter and the parameters of its kind.
macro_rules! dispatch {
    ($self:expr, $params:expr, |$counter:ident, $kind_params:ident| $body:expr) => {
        match ($self, KindParams::of($params)) {
            (RateCounter::TokenBucket($counter), KindParams::TokenBucket($kind_params)) => $body,
            (RateCounter::LeakyBucket($counter), KindParams::LeakyBucket($kind_params)) => $body,
            (RateCounter::CalendarWindow($counter), KindParams::CalendarWindow($kind_params)) => $body,
            (RateCounter::FirstRequestWindow($counter), KindParams::FirstRequestWindow($kind_params)) => {
                $body
            }
            (RateCounter::SlidingWindow($counter), KindParams::SlidingWindow($kind_params)) => $body,
            _ => unreachable!("a limit never changes its kind, and a changed anchor goes through `carry`"),
        }
    };
}

impl RateCounter {
    /// Creates an unused counter. The limit must not be a concurrency limit.
    pub fn fresh(params: CounterParams, now: Stamp) -> RateCounter {
        match KindParams::of(params) {
            KindParams::TokenBucket(kind_params) => {
                RateCounter::TokenBucket(Counter::fresh(kind_params, now))
            }
            KindParams::LeakyBucket(kind_params) => {
                RateCounter::LeakyBucket(Counter::fresh(kind_params, now))
            }
            KindParams::CalendarWindow(kind_params) => {
                RateCounter::CalendarWindow(Counter::fresh(kind_params, now))
            }
            KindParams::FirstRequestWindow(kind_params) => {
                RateCounter::FirstRequestWindow(Counter::fresh(kind_params, now))
            }
            KindParams::SlidingWindow(kind_params) => {
                RateCounter::SlidingWindow(Counter::fresh(kind_params, now))
            }
            KindParams::Slots => unreachable!("concurrency is counted by Slots"),
        }
    }

    /// The earliest moment, not before `from`, at which `amount` fits if nothing else changes. Returns `from` if the amount fits
    /// now, and `None` if it can never fit. Waits are capped at 584 years.
    pub fn earliest(&self, params: CounterParams, amount: u64, from: Stamp) -> Option<Stamp> {
        if most(params.kind).is_some_and(|most| amount > most) {
            return None;
        }
        Some(dispatch!(self, params, |counter, kind_params| counter.earliest(kind_params, amount, from)))
    }

    /// Debits `amount` without checking that it fits. Call [`earliest`](Self::earliest) first.
    pub fn debit(&mut self, params: CounterParams, amount: u64, now: Stamp) -> Debit {
        let position =
            dispatch!(self, params, |counter, kind_params| counter.debit(kind_params, amount, now));
        Debit { amount, position }
    }

    /// Debits `amount` of past use that was taken over from another limit. For a window that opens with the first request, the
    /// start of the vendor's window is then unknown, so our window stays open until one period after its newest grant.
    pub(crate) fn debit_carried(&mut self, params: CounterParams, amount: u64, now: Stamp) {
        match (&mut *self, KindParams::of(params)) {
            (RateCounter::FirstRequestWindow(counter), KindParams::FirstRequestWindow(kind_params)) => {
                let used = counter.used(kind_params, now) + u128::from(amount);
                *counter =
                    FirstRequestWindowCounter::floating(used, params.dispatch_tolerance, kind_params, now);
            }
            _ => {
                self.debit(params, amount, now);
            }
        }
    }

    /// Debits `amount` for calls that may or may not have been granted, at unknown times within the last `span`.
    ///
    /// Can fail only for a window that opens with the first request: if the calls could belong to different windows of the
    /// vendor, it returns false and changes nothing.
    pub(crate) fn debit_past(&mut self, params: CounterParams, amount: u64, span: Nanos, now: Stamp) -> bool {
        match (&mut *self, KindParams::of(params)) {
            (RateCounter::FirstRequestWindow(counter), KindParams::FirstRequestWindow(kind_params)) => {
                counter.debit_past(kind_params, amount, span, now)
            }
            _ => {
                self.debit(params, amount, now);
                true
            }
        }
    }

    /// Changes an earlier debit to the call's actual `amount`. If too much was debited, refunds the difference, except for any
    /// part that has since expired or been refilled. If too little was debited, debits the difference now, even if that overdraws
    /// the counter.
    pub fn correct(&mut self, params: CounterParams, debit: &mut Debit, amount: u64, now: Stamp) {
        if amount < debit.amount {
            // `seeded_bug!` is false in production. Tests switch such a deliberate bug on to check that it is detected.
            let refund_factor = if crate::seeded_bug!("double-credit") { 2 } else { 1 };
            let surplus = (debit.amount - amount) * refund_factor;
            dispatch!(self, params, |counter, kind_params| counter.refund(
                kind_params,
                debit.position,
                surplus,
                now
            ));
        } else if amount > debit.amount {
            let extra = amount - debit.amount;
            debit.position = dispatch!(self, params, |counter, kind_params| counter.debit_extra(
                kind_params,
                debit.position,
                extra,
                now
            ));
        }
        debit.amount = amount;
    }

    /// Call this after [`correct`](Self::correct) has raised a debit. If a window that opens with the first request is now more
    /// than half full, it stops granting around its end. This is a separate step because log versions before 6 omit it.
    pub(crate) fn note_extra_use(&mut self, params: CounterParams, now: Stamp) {
        if let (RateCounter::FirstRequestWindow(counter), KindParams::FirstRequestWindow(kind_params)) =
            (self, KindParams::of(params))
        {
            counter.note_extra_use(kind_params, now.cluster);
        }
    }

    /// Refunds the debit of a call that was never made, except for any part that has since expired or been refilled. Call it at
    /// most once per debit.
    ///
    /// Unlike [`correct`](Self::correct) with an amount of 0, this also records that the call cannot have opened a window at the
    /// vendor.
    pub fn refund(&mut self, params: CounterParams, debit: &mut Debit, now: Stamp) {
        self.correct(params, debit, 0, now);
        if let RateCounter::FirstRequestWindow(counter) = self {
            counter.remove_unsent(debit.position);
        }
        debit.position = DebitPosition::Settled;
    }

    /// Tells the counter that feedback about this debit's call is expected. Only two kinds of counter react:
    ///
    /// A window that opens with the first request stops assuming that the call reaches the vendor. A sliding window starts to
    /// keep its recent history, for comparison with the remaining quota that the vendor reports.
    pub fn expect_report(&mut self, debit: &Debit) {
        match self {
            RateCounter::FirstRequestWindow(counter) => counter.await_arrival(debit.position),
            RateCounter::SlidingWindow(counter) => counter.keep_history(),
            _ => {}
        }
    }

    /// Only affects windows that open with the first request. If this debit opened the window, the counter assumes that the call
    /// also opens the vendor's window, until the call's outcome is reported.
    pub fn presume_arrival(&mut self, params: CounterParams, debit: &Debit) {
        if let (RateCounter::FirstRequestWindow(counter), KindParams::FirstRequestWindow(kind_params)) =
            (self, KindParams::of(params))
        {
            counter.presume_arrival(kind_params, debit.position);
        }
    }

    /// Records that the outcome of this debit's call was reported, which ends the assumption of `presume_arrival`.
    pub fn note_report(&mut self, debit: &Debit) {
        if let RateCounter::FirstRequestWindow(counter) = self {
            counter.note_report(debit.position);
        }
    }

    /// Sets whether a token bucket holds back capacity for calls that reach the vendor late. Other counters ignore this.
    pub fn expect_late_calls(&mut self, expects: bool) {
        if let RateCounter::TokenBucket(counter) = self {
            counter.expect_late_calls(expects);
        }
    }

    /// Records that the vendor served this debit's call. The call arrived by the time `by` or, if that is `None`, within the
    /// tolerance.
    pub fn note_arrival(
        &mut self,
        params: CounterParams,
        debit: &Debit,
        by: Option<ClusterTime>,
        now: Stamp,
    ) {
        if let (RateCounter::FirstRequestWindow(counter), KindParams::FirstRequestWindow(kind_params)) =
            (self, KindParams::of(params))
        {
            counter.note_arrival(kind_params, debit.position, by, now.cluster);
        }
    }

    /// Records that the call for which `debit` was made has ended. `by` is the latest time at which it can have reached the
    /// vendor. A sliding window then counts the call until one period after that time. Other counters ignore this.
    pub fn note_end(&mut self, params: CounterParams, debit: &Debit, by: ClusterTime, now: Stamp) {
        if let (RateCounter::SlidingWindow(counter), KindParams::SlidingWindow(kind_params)) =
            (self, KindParams::of(params))
        {
            counter.note_end(kind_params, debit.position, debit.amount, by, now.cluster);
        }
    }

    /// Makes a sliding window count all existing debits for longer, by the duration `late`. Use it if their calls may reach the
    /// vendor that much later than the dispatch tolerance allows. Other counters ignore this.
    pub fn count_longer(&mut self, params: CounterParams, late: Nanos) {
        if let (RateCounter::SlidingWindow(counter), KindParams::SlidingWindow(kind_params)) =
            (self, KindParams::of(params))
        {
            counter.count_longer(kind_params, late);
        }
    }

    /// The highest remaining quota that we expect the vendor to report in its response to a call granted at the time `then`,
    /// assuming that nobody else uses the account.
    ///
    /// It is the amount available now, minus the capacity that was freed after `then`. Returns `None` if the counter's history
    /// does not reach back that far.
    pub fn available_to(&self, params: CounterParams, then: Stamp, now: Stamp) -> Option<i64> {
        let age = now.cluster.since(then.cluster);
        let freed_since = match (self, KindParams::of(params)) {
            (RateCounter::TokenBucket(counter), KindParams::TokenBucket(kind_params)) => {
                return Some(counter.tokens_at_vendor(kind_params.bucket, age, now.cluster));
            }
            (RateCounter::SlidingWindow(counter), KindParams::SlidingWindow(kind_params)) => {
                if !counter.has_history_of(kind_params, then.cluster, now.cluster) {
                    return None;
                }
                counter.expired_between(kind_params, then.cluster, now.cluster)
            }
            // A fixed window frees nothing before it ends, and a leaky bucket has no quota to compare.
            _ => 0,
        };
        Some(self.available(params, now).saturating_sub(i64::try_from(freed_since).unwrap_or(i64::MAX)))
    }

    /// The amount that could be granted now. Negative if the counter is overdrawn, for example because a call cost more than its
    /// permit reserved.
    pub fn available(&self, params: CounterParams, now: Stamp) -> i64 {
        let available = dispatch!(self, params, |counter, kind_params| counter.available(kind_params, now));
        i64::try_from(available).unwrap_or(if available < 0 { i64::MIN } else { i64::MAX })
    }

    /// The amount in use: spent and not yet refilled, or counted in the window.
    pub fn used(&self, params: CounterParams, now: Stamp) -> u64 {
        let used = dispatch!(self, params, |counter, kind_params| counter.used(kind_params, now));
        saturating_u64(used)
    }

    /// Whether a call granted at the time `then` certainly reached the vendor in the current window. If not, the remaining quota
    /// in the vendor's response may describe an earlier window. Always true for sliding windows and buckets.
    pub fn is_of_this_window(&self, params: CounterParams, then: Stamp, now: Stamp) -> bool {
        match (self, KindParams::of(params)) {
            (Self::CalendarWindow(counter), KindParams::CalendarWindow(kind_params)) => {
                counter.began_before(kind_params, then.wall, now.wall)
            }
            (Self::FirstRequestWindow(counter), KindParams::FirstRequestWindow(kind_params)) => {
                counter.contains_grant(kind_params, then.cluster, now.cluster)
            }
            _ => true,
        }
    }

    /// How long to hold back calls after the vendor reports that this limit is exhausted.
    ///
    /// For a fixed window, the wait lasts until the window ends. For a bucket, it lasts until one unit is refilled. For a sliding
    /// window, it is a tenth of the period. That is a guess, because we do not know when other users of the account made their
    /// calls.
    pub fn exhausted_for(&self, params: CounterParams, now: Stamp) -> Nanos {
        let time_per_unit = |amount: u64, period: Nanos| Nanos(period.0.div_ceil(amount.max(1)));
        match (self, KindParams::of(params)) {
            (Self::CalendarWindow(counter), KindParams::CalendarWindow(kind_params)) => {
                counter.ends_in(kind_params, now.wall)
            }
            (Self::SlidingWindow(_), KindParams::SlidingWindow(kind_params)) => {
                Nanos(kind_params.window.period.0 / 10)
            }
            (Self::TokenBucket(_), KindParams::TokenBucket(kind_params)) => {
                time_per_unit(kind_params.bucket.refill_amount, kind_params.bucket.refill_period)
            }
            (Self::LeakyBucket(_), KindParams::LeakyBucket(bucket)) => {
                time_per_unit(bucket.amount, bucket.period)
            }
            // A window that opens with the first request is unused again when it closes.
            _ => self.fresh_in(params, now),
        }
    }

    /// The time until the counter is back in its unused state, assuming no more debits. Zero if and only if the counter cannot be
    /// distinguished from a new one.
    pub fn fresh_in(&self, params: CounterParams, now: Stamp) -> Nanos {
        dispatch!(self, params, |counter, kind_params| counter.fresh_in(kind_params, now))
    }

    /// Returns this counter adapted to a changed limit. The kind of limit must stay the same, but a fixed window may change its
    /// anchor.
    ///
    /// The change frees no capacity: past usage still counts, and the remaining capacity is capped at the new amount. The new
    /// limit is guaranteed to hold only for grants that are made after the change.
    pub fn carry_over(&self, old: CounterParams, new: CounterParams, now: Stamp) -> RateCounter {
        match (self, KindParams::of(old), KindParams::of(new)) {
            (Self::TokenBucket(counter), KindParams::TokenBucket(old), KindParams::TokenBucket(new)) => {
                Self::TokenBucket(counter.carry_over(old, new, now))
            }
            (Self::LeakyBucket(counter), KindParams::LeakyBucket(old), KindParams::LeakyBucket(new)) => {
                Self::LeakyBucket(counter.carry_over(old, new, now))
            }
            (
                Self::CalendarWindow(counter),
                KindParams::CalendarWindow(old),
                KindParams::CalendarWindow(new),
            ) => Self::CalendarWindow(counter.carry_over(old, new, now)),
            (
                Self::CalendarWindow(counter),
                KindParams::CalendarWindow(old),
                KindParams::FirstRequestWindow(new),
            ) => {
                // Carry over `used_or_full`, although it can be less than `used`, so that old log entries replay with the same
                // result. From `LogVersion::NEW_ANCHORS_KEEP_ALL_USE` on, the caller debits the difference.
                let used = counter.used_or_full(old, now.wall);
                Self::FirstRequestWindow(FirstRequestWindowCounter::floating(used, old.tolerance, new, now))
            }
            (
                Self::FirstRequestWindow(counter),
                KindParams::FirstRequestWindow(old),
                KindParams::FirstRequestWindow(new),
            ) => Self::FirstRequestWindow(counter.carry_over(old, new, now)),
            (
                Self::FirstRequestWindow(counter),
                KindParams::FirstRequestWindow(old),
                KindParams::CalendarWindow(new),
            ) => Self::CalendarWindow(CalendarWindowCounter::with_use(counter.used(old, now), new, now)),
            (
                Self::SlidingWindow(counter),
                KindParams::SlidingWindow(old),
                KindParams::SlidingWindow(new),
            ) => Self::SlidingWindow(counter.carry_over(old, new, now)),
            _ => unreachable!("a limit never changes its kind: an update that tries is refused"),
        }
    }
}

/// The parameters of a counter, in the form that its kind of counter takes.
enum KindParams<'a> {
    TokenBucket(token_bucket::Params<'a>),
    LeakyBucket(&'a LeakyBucket),
    CalendarWindow(WindowParams<'a, FixedWindow>),
    FirstRequestWindow(WindowParams<'a, FixedWindow>),
    SlidingWindow(WindowParams<'a, SlidingWindow>),
    Slots,
}

impl<'a> KindParams<'a> {
    fn of(params: CounterParams<'a>) -> KindParams<'a> {
        let tolerance = params.dispatch_tolerance;
        match params.kind {
            LimitKind::TokenBucket(bucket) => {
                KindParams::TokenBucket(token_bucket::Params { bucket, tolerance })
            }
            LimitKind::LeakyBucket(bucket) => KindParams::LeakyBucket(bucket),
            LimitKind::FixedWindow(window) => match window.anchor {
                Anchor::FirstRequest => KindParams::FirstRequestWindow(WindowParams { window, tolerance }),
                _ => KindParams::CalendarWindow(WindowParams { window, tolerance }),
            },
            LimitKind::SlidingWindow(window) => KindParams::SlidingWindow(WindowParams { window, tolerance }),
            LimitKind::Concurrency(_) => KindParams::Slots,
        }
    }
}
