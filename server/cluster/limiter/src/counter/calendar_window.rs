//! Fixed windows that are aligned to the Unix epoch or to midnight, in wall time. Below, `tolerance` is the
//! longest time from a grant until its call reaches the vendor, and `skew` is the limit's `max_clock_skew`.
//!
//! **Guarantee:** at most `amount` arrives in each of the vendor's windows, provided that each call arrives
//! within `[grant, grant + tolerance]` and that the vendor's clock differs from ours by at most
//! `max_clock_skew`.
//!
//! A call granted at wall time w arrives within `[w − skew, w + tolerance + skew]` by the vendor's clock. We
//! count it in every window that this interval overlaps. Whichever window the vendor counts it in, we counted
//! it there too, and our count for a window never exceeds the amount. Validation keeps `tolerance + 2 · skew`
//! below the shortest window, so a call overlaps at most two windows: the *current* window, which contains
//! `w − skew`, and the next one. The current window advances only when `w − skew` passes its end, that is,
//! when our clock is past the boundary by the skew.
//!
//! For example, with windows of a minute and a tolerance of 1 s, a call granted at 12:00:59.5 counts in both
//! 12:00 and 12:01. Its `DebitPosition` records the starts of these windows as `first` and `second`, so that
//! a correction finds them again.
//!
//! The window boundaries are part of the state, so the time zone is looked up only when the window changes.
//!
//! **When wall time steps back**, a counter's window may lie in the future. The counter goes on counting
//! there for one period of cluster time (`wall_step.rs`). Then it moves to the window of that moment, with
//! its use, unless the wall time has reached the counter's window again. A clock that is corrected while the
//! nodes are down looks like time that has passed. So a counter that stays idle keeps its use from a fast
//! clock until that window really comes.

use minicbor::{Decode, Encode};

use super::{
    calendar::window_at,
    debit::DebitPosition,
    kind::{Counter, WindowParams},
    wall_step::WallStep,
};
use crate::model::{Anchor, ClusterTime, FixedWindow, Nanos, Stamp, WallTime};

/// The state of a calendar window: the current window and the one after it. Times are nanoseconds of wall
/// time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CalendarWindowCounter {
    #[n(0)]
    start: i64,
    /// The end of the current window, which is also the start of the next window.
    #[n(1)]
    end: i64,
    #[n(2)]
    next_end: i64,
    /// The amount counted in the current window.
    #[n(3)]
    used: u128,
    /// The amount counted in the next window: the part of `used` that may reach the vendor after the current
    /// window ends.
    #[n(4)]
    next_used: u128,
    /// When the counter leaves a window that still lies in the future. Set only after a step of the wall
    /// time.
    #[n(5)]
    moves_at: Option<ClusterTime>,
    /// With `moves_at`: the counter stays in its window once the wall time has reached that window. Steps of
    /// log version 9 did not set this.
    #[cbor(n(6), default, skip_if = "std::ops::Not::not")]
    stays_if_reached: bool,
}

/// A placeholder for a window's usage when the real figure is lost. It exceeds any limit's amount, so the
/// window grants nothing.
///
/// This happens if `max_clock_skew` is raised so far that a window which the counter has already dropped may
/// still be open at the vendor.
const UNKNOWN_USE: u128 = u64::MAX as u128;

type Params<'a> = WindowParams<'a, FixedWindow>;

impl Params<'_> {
    /// The widest tolerance with which a call can arrive in only two windows.
    pub(super) fn tolerance_max(&self) -> Nanos {
        Nanos((self.window.period.0 - 1) / 2)
    }

    /// The earliest time that the vendor's clock may show when ours shows `wall`.
    fn vendor_earliest(&self, wall: WallTime) -> i64 {
        wall.0.saturating_sub_unsigned(self.window.max_clock_skew.as_nanos())
    }

    /// The latest time that the vendor's clock may show when a call that is granted at `wall` arrives.
    fn vendor_latest(&self, wall: WallTime) -> i64 {
        wall.0.saturating_add_unsigned((self.tolerance + self.window.max_clock_skew).as_nanos())
    }

    /// A number that identifies how time is divided into windows. For windows aligned to the Unix epoch, it
    /// is the period in ns. Days, weeks and months vary in length, so they get small codes that no real
    /// period can have, such as 0 for days.
    fn period_code(&self) -> u64 {
        match self.window.anchor {
            Anchor::Midnight(_) => 0,
            Anchor::Month(_, day) => u64::from(day),
            Anchor::Week(_, weekday) => 100 + u64::from(weekday),
            Anchor::Epoch | Anchor::FirstRequest => self.window.period.as_nanos(),
        }
    }

    /// Whether the windows of both definitions begin and end at the same moments.
    fn has_boundaries_of(&self, other: &Params<'_>) -> bool {
        (self.window.period, &self.window.anchor) == (other.window.period, &other.window.anchor)
    }

    /// The time until the vendor's clock has certainly reached `boundary`.
    fn time_until_past(&self, boundary: i64, now: WallTime) -> Nanos {
        let opens = boundary.saturating_add_unsigned(self.window.max_clock_skew.as_nanos());
        Nanos(u64::try_from(opens.saturating_sub(now.0)).unwrap_or(0))
    }
}

impl CalendarWindowCounter {
    /// Creates a counter with `used` counted in the current window. The amount also counts in the next window
    /// if a call that is granted now may arrive there.
    pub(super) fn with_use(used: u128, params: Params<'_>, now: Stamp) -> Self {
        let (start, end) = window_at(params.window, params.vendor_earliest(now.wall));
        let next_used = if params.vendor_latest(now.wall) >= end { used } else { 0 };
        let (_, next_end) = window_at(params.window, end);
        CalendarWindowCounter {
            start,
            end,
            next_end,
            used,
            next_used,
            moves_at: None,
            stays_if_reached: false,
        }
    }

    /// The end of the last window in which a call that is granted now would be counted.
    pub(super) fn counts_until(&self, window: &FixedWindow, tolerance: Nanos, now: Stamp) -> WallTime {
        let params = WindowParams { window, tolerance };
        let current = self.outlook(params, now);
        WallTime(if current.may_arrive_in_next(params, now.wall) { current.next_end } else { current.end })
    }

    /// Whether the vendor's current window had certainly begun at `then`, allowing for clock skew.
    pub(super) fn began_before(&self, params: Params<'_>, then: WallTime, now: Stamp) -> bool {
        params.vendor_earliest(then) >= self.advanced_to(params, now).start
    }

    /// How long until the vendor's current window is certainly over.
    pub(super) fn ends_in(&self, params: Params<'_>, now: Stamp) -> Nanos {
        params.time_until_past(self.outlook(params, now).end, now.wall)
    }

    /// The usage that counts against a call that is granted now. A window whose usage is unknown counts as
    /// exactly full.
    pub(super) fn used_or_full(&self, params: Params<'_>, now: Stamp) -> u128 {
        let used = self.advanced_to(params, now).peak_use(params, now.wall);
        if used < UNKNOWN_USE { used } else { u128::from(params.window.amount) }
    }

    /// The counter after the wall time has stepped back.
    pub(super) fn after_step_back(self, params: Params<'_>, step: WallStep) -> Self {
        let WallStep { before, after: now, keeps_reached_windows } = step;
        // A clock that is behind by less than a period must not reopen an idle counter's earlier window.
        // After a longer step, such a counter keeps its window, which has the true use if the clock was fast.
        let is_short_step = before.wall.0.abs_diff(now.wall.0) < params.window.period.0;
        let counter =
            if is_short_step { self.advanced_to(params, before) } else { self.moved_if_due(params, before) };
        let lies_in_future = params.vendor_earliest(now.wall) < counter.start;
        CalendarWindowCounter {
            moves_at: lies_in_future.then_some(now.cluster + params.window.period),
            stays_if_reached: lies_in_future && keeps_reached_windows,
            ..counter
        }
    }

    /// If `other` counts in a future window that is later than this counter's, moves there with the use.
    pub(super) fn join_future_window(&mut self, other: &Self, params: Params<'_>, now: Stamp) {
        if other.moves_at.is_some_and(|moves_at| now.cluster < moves_at) {
            let current = self.advanced_to(params, now);
            if current.start < other.start {
                *self = CalendarWindowCounter { used: current.used, next_used: 0, ..*other };
            }
        }
    }

    /// The counter as it is from `moves_at` on, if the wall time keeps pace with cluster time.
    fn moved(self, params: Params<'_>, now: Stamp) -> Self {
        let Some(moves_at) = self.moves_at else { return self };
        let then = now.after(moves_at.since(now.cluster)).before(now.cluster.since(moves_at));
        // A clock that was corrected forwards may have reached the window again.
        let reached = if self.stays_if_reached { then.wall.max(now.wall) } else { then.wall };
        if params.vendor_earliest(reached) < self.start {
            Self::with_use(self.used, params, then)
        } else {
            CalendarWindowCounter { moves_at: None, stays_if_reached: false, ..self }
        }
    }

    fn moved_if_due(self, params: Params<'_>, now: Stamp) -> Self {
        if self.moves_at.is_some_and(|at| at <= now.cluster) { self.moved(params, now) } else { self }
    }

    /// Returns the counter advanced to `now`, with the boundaries at which its use will really end.
    fn outlook(self, params: Params<'_>, now: Stamp) -> Self {
        self.moved(params, now).without_past_windows(params, now.wall)
    }

    /// Returns the counter advanced to `now`.
    fn advanced_to(self, params: Params<'_>, now: Stamp) -> Self {
        self.moved_if_due(params, now).without_past_windows(params, now.wall)
    }

    fn without_past_windows(self, params: Params<'_>, now: WallTime) -> Self {
        let vendor_earliest = params.vendor_earliest(now);
        if vendor_earliest < self.end {
            self
        } else if vendor_earliest < self.next_end {
            self.next_window(params)
        } else {
            let (start, end) = window_at(params.window, vendor_earliest);
            let (_, next_end) = window_at(params.window, end);
            CalendarWindowCounter {
                start,
                end,
                next_end,
                used: 0,
                next_used: 0,
                moves_at: None,
                stays_if_reached: false,
            }
        }
    }

    /// Adapts the counter to new parameters that keep the window boundaries. `advanced` is this counter,
    /// advanced to `now` under the old parameters.
    ///
    /// If `max_clock_skew` has grown, the previous window may still be open at the vendor, so it becomes the
    /// current window again. Two windows are still enough, because validation keeps the skew below a quarter
    /// of a window, and the tolerance below half.
    fn reopened(self, advanced: Self, new: Params<'_>, now: WallTime) -> Self {
        let earliest = new.vendor_earliest(now);
        if earliest >= advanced.start || advanced.moves_at.is_some() {
            return advanced;
        }
        // The skew is less than half a window, so the vendor is at most one window behind.
        let (start, end) = window_at(new.window, earliest);
        // Recover that window's usage from the stored counter, unless the counter has already moved past it.
        let used = if self.start == start {
            self.used
        } else if self.end == start {
            self.next_used
        } else if self.next_end <= start {
            // Both stored windows ended before it, so nothing was debited in it.
            0
        } else {
            UNKNOWN_USE
        };
        CalendarWindowCounter {
            start,
            end,
            next_end: advanced.end,
            used,
            next_used: advanced.used,
            moves_at: None,
            stays_if_reached: false,
        }
    }

    /// The usage of the current window or of the next window, whichever is higher. If the current window's
    /// usage is unknown, returns that of the next window.
    fn known_use(&self) -> u128 {
        if self.used < UNKNOWN_USE { self.used.max(self.next_used) } else { self.next_used }
    }

    /// Returns the counter moved forward by exactly one window.
    fn next_window(self, params: Params<'_>) -> Self {
        CalendarWindowCounter {
            start: self.end,
            end: self.next_end,
            next_end: window_at(params.window, self.next_end).1,
            used: self.next_used,
            next_used: 0,
            moves_at: None,
            stays_if_reached: false,
        }
    }

    /// Whether a call that is granted now may arrive in the next window.
    fn may_arrive_in_next(&self, params: Params<'_>, now: WallTime) -> bool {
        params.vendor_latest(now) >= self.end
    }

    /// Whether a debit is counted in the window after the current one. `first` and `second` are the start
    /// times of the windows in which the debit was counted. Normally only `second` can match. `first` matches
    /// if an increase of `max_clock_skew` has moved the counter back by one window.
    fn is_counted_in_next(&self, first: i64, second: Option<i64>) -> bool {
        first == self.end || second == Some(self.end)
    }

    /// The highest usage among the windows in which a call that is granted now may arrive.
    fn peak_use(&self, params: Params<'_>, now: WallTime) -> u128 {
        if self.may_arrive_in_next(params, now) { self.used.max(self.next_used) } else { self.used }
    }
}

impl Counter for CalendarWindowCounter {
    type Params<'a> = Params<'a>;

    fn fresh(params: Params<'_>, now: Stamp) -> Self {
        Self::with_use(0, params, now)
    }

    fn earliest(&self, params: Params<'_>, amount: u64, from: Stamp) -> Stamp {
        let current = self.outlook(params, from);
        let fits = |used: u128| used + u128::from(amount) <= u128::from(params.window.amount);
        if fits(current.peak_use(params, from.wall)) {
            return from;
        }
        // The amount does not fit now, so wait for a window boundary. If it fits beside the usage that is
        // already counted in the next window, wait until that window begins. Otherwise wait for the window
        // after it, which is still empty.
        let boundary = if fits(current.next_used) { current.end } else { current.next_end };
        from.after(params.time_until_past(boundary, from.wall))
    }

    fn debit(&mut self, params: Params<'_>, amount: u64, now: Stamp) -> DebitPosition {
        *self = self.advanced_to(params, now);
        self.used += u128::from(amount);
        let second = self.may_arrive_in_next(params, now.wall).then_some(self.end);
        if second.is_some() {
            self.next_used += u128::from(amount);
        }
        DebitPosition::Calendar { first: self.start, second, period: Some(params.period_code()) }
    }

    fn refund(&mut self, params: Params<'_>, position: DebitPosition, surplus: u64, now: Stamp) {
        let DebitPosition::Calendar { first, second, period } = position else { return };
        *self = self.advanced_to(params, now);
        // Refund nothing if the limit's period has changed since the debit. The debit's window may have the
        // same start time as the current window without being counted in it, so a refund would create
        // capacity. Old debits have no `period`.
        if period.is_some_and(|period| period != params.period_code()) {
            return;
        }
        let is_counted_in_current = first == self.start || second == Some(self.start);
        if is_counted_in_current && self.used < UNKNOWN_USE {
            self.used = self.used.saturating_sub(u128::from(surplus));
        }
        if self.is_counted_in_next(first, second) {
            self.next_used = self.next_used.saturating_sub(u128::from(surplus));
        }
    }

    fn debit_extra(
        &mut self,
        params: Params<'_>,
        position: DebitPosition,
        extra: u64,
        now: Stamp,
    ) -> DebitPosition {
        *self = self.advanced_to(params, now);
        let DebitPosition::Calendar { first, second, .. } = position else {
            return self.debit(params, extra, now);
        };
        // Add the extra amount to the current window unless the debit belongs only to earlier windows. The
        // test is `>=` rather than `==`, because the limit's window boundaries may have been redefined since
        // the debit.
        let last_window_start = first.max(second.unwrap_or(first));
        if last_window_start >= self.start {
            self.used += u128::from(extra);
        }
        if self.is_counted_in_next(first, second) {
            self.next_used += u128::from(extra);
        }
        position
    }

    fn available(&self, params: Params<'_>, now: Stamp) -> i128 {
        i128::from(params.window.amount) - self.used_or_full(params, now).cast_signed()
    }

    fn used(&self, params: Params<'_>, now: Stamp) -> u128 {
        let current = self.advanced_to(params, now);
        let used = current.used_or_full(params, now);
        // An unknown usage counts as the limit's amount. Report the next window's usage instead if it is
        // higher, which is possible after the amount was lowered.
        if current.used < UNKNOWN_USE { used } else { used.max(current.next_used) }
    }

    fn fresh_in(&self, params: Params<'_>, now: Stamp) -> Nanos {
        let current = self.outlook(params, now);
        match (current.used, current.next_used) {
            (0, 0) => Nanos::ZERO,
            (_, 0) => params.time_until_past(current.end, now.wall),
            _ => params.time_until_past(current.next_end, now.wall),
        }
    }

    /// Adapts the counter to a changed limit. If the window boundaries are unchanged, each window keeps its
    /// usage. Otherwise the usage is counted in the current window of the new limit.
    fn carry_over(&self, old: Params<'_>, new: Params<'_>, now: Stamp) -> Self {
        let advanced = self.advanced_to(old, now);
        if old.has_boundaries_of(&new) {
            return self.reopened(advanced, new, now.wall);
        }
        // Use the larger tolerance, because calls that were granted under the old limit may still be on their
        // way.
        let cautious = WindowParams { tolerance: old.tolerance.max(new.tolerance), ..new };
        let carried = Self::with_use(advanced.known_use(), cautious, now);
        // Different definitions can still give the same two windows, as two time zones with the same offset
        // do.
        let same_windows = (carried.start, carried.end) == (advanced.start, advanced.end)
            && carried.next_end == advanced.next_end;
        if same_windows { advanced } else { carried }
    }
}
