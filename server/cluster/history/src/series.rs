//! A time series of one statistic, such as a resource's calls. Time is divided into buckets called *steps*,
//! with one count (or *point*) each. Three ring buffers cover the last hour, day and week, with steps of
//! different lengths.

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};
use tollgate_limiter::{ClusterTime, LogVersion, Nanos};
use triomphe::Arc;

use super::busiest::Stats;

/// How far back a history goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Period {
    /// 120 points of 30 s.
    #[default]
    #[n(0)]
    Hour,
    /// 96 points of 15 minutes.
    #[n(1)]
    Day,
    /// 84 points of 2 hours.
    #[n(2)]
    Week,
}

impl Period {
    const ALL: [Period; 3] = [Period::Hour, Period::Day, Period::Week];

    /// The time that one point stands for.
    pub const fn step(self) -> Nanos {
        match self {
            Period::Hour => Nanos::from_secs(30),
            Period::Day => Nanos::from_secs(15 * 60),
            Period::Week => Nanos::from_secs(2 * 3600),
        }
    }

    /// How many points there are.
    pub const fn points(self) -> u64 {
        match self {
            Period::Hour => 120,
            Period::Day => 96,
            Period::Week => 84,
        }
    }

    /// The time that all points stand for.
    pub const fn length(self) -> Nanos {
        Nanos(self.step().0 * self.points())
    }

    /// The shortest period that covers `time`, or the week if no period does.
    pub(crate) fn covering(time: Nanos) -> Period {
        for period in Period::ALL {
            if period.length() >= time {
                return period;
            }
        }
        Period::Week
    }

    /// The number of the step that contains this time.
    pub const fn step_at(self, time: ClusterTime) -> u64 {
        time.0 / self.step().0
    }

    /// The index of a step's count among the counts of all periods.
    const fn index(self, step: u64) -> usize {
        let ring_start = match self {
            Period::Hour => 0,
            Period::Day => Period::Hour.points(),
            Period::Week => Period::Hour.points() + Period::Day.points(),
        };
        (ring_start + step % self.points()) as usize
    }
}

const POINTS_IN_ALL: usize = (Period::Hour.points() + Period::Day.points() + Period::Week.points()) as usize;

/// A figure over time. It takes memory once there is something to count; copies share it until one of them
/// changes.
#[derive(Clone, Debug, Default)]
pub struct Series(Option<Arc<Rings>>);

#[derive(Clone, Debug, Encode, Decode)]
struct Rings {
    /// The newest step of each period. Advancing it clears the counts of the steps in between.
    #[n(0)]
    newest: [u64; 3],
    /// The three ring buffers, one after the other. `Period::index` locates a step.
    #[n(1)]
    counts: [u64; POINTS_IN_ALL],
}

/// Checks at compile time that a full history takes less than 8 MiB. Each `+ 1` is the entry that sums the
/// less busy resources or consumers, and 8 is the number of `Series` fields in `ResourceHistory`.
const _: () = {
    let resources = <super::ResourceHistory as Stats>::NAMED_MAX + 1;
    let series = 8 + Series::NAMED_MAX + 1;
    assert!(resources * series * size_of::<Rings>() < 8 << 20, "a history is some megabytes");
};

impl Series {
    /// Whether nothing was ever counted.
    pub fn is_unused(&self) -> bool {
        self.0.is_none()
    }

    /// Adds to the count at this time, if that is not too long ago.
    pub fn add(&mut self, time: ClusterTime, amount: i64) {
        // An empty series has nothing to subtract from.
        if amount > 0 || (amount < 0 && self.0.is_some()) {
            self.change(time, |count| count.saturating_add_signed(amount));
        }
    }

    /// Raises the count at this time to at least `count`.
    pub fn raise_to(&mut self, time: ClusterTime, count: u64) {
        self.change(time, |current| current.max(count));
    }

    /// The counts of the period that ends now, the oldest first. Empty if all are zero.
    pub fn counts(&self, period: Period, now: ClusterTime) -> Vec<u64> {
        let Some(rings) = &self.0 else { return Vec::new() };
        let current_step = period.step_at(now);
        let counts: Vec<_> = (0..period.points())
            .rev()
            .map(|steps_ago| rings.count(period, current_step, steps_ago))
            .collect();
        if counts.iter().all(|count| *count == 0) { Vec::new() } else { counts }
    }

    /// The sum of the last steps of a period, including the step in progress.
    pub fn sum_of_last(&self, period: Period, steps: u64, now: ClusterTime) -> u64 {
        let Some(rings) = &self.0 else { return 0 };
        let current_step = period.step_at(now);
        (0..steps).map(|steps_ago| rings.count(period, current_step, steps_ago)).fold(0, u64::saturating_add)
    }

    /// Combines each count with the count of the same time in another series.
    pub fn combine(&mut self, other: &Series, combine: fn(u64, u64) -> u64) {
        let Some(other) = &other.0 else { return };
        let Some(rings) = &mut self.0 else {
            self.0 = Some(other.clone());
            return;
        };

        // Advance both series to the same step, so that equal indexes mean equal times.
        let rings = Arc::make_mut(rings);
        let mut other = Rings::clone(other);
        for period in Period::ALL {
            let newest = rings.newest[period as usize].max(other.newest[period as usize]);
            rings.advance_to(period, newest);
            other.advance_to(period, newest);
        }
        for (count, more) in rings.counts.iter_mut().zip(other.counts) {
            *count = combine(*count, more);
        }
    }

    fn change(&mut self, time: ClusterTime, change: impl Fn(u64) -> u64) {
        let rings = Arc::make_mut(self.0.get_or_insert_with(|| Arc::new(Rings::empty_at(time))));
        for period in Period::ALL {
            rings.change(period, period.step_at(time), &change);
        }
    }
}

impl Rings {
    fn empty_at(time: ClusterTime) -> Rings {
        Rings { newest: Period::ALL.map(|period| period.step_at(time)), counts: [0; POINTS_IN_ALL] }
    }

    fn change(&mut self, period: Period, step: u64, change: impl Fn(u64) -> u64) {
        // Ignore a step that is too old for the ring buffer.
        if step + period.points() <= self.newest[period as usize] {
            return;
        }
        self.advance_to(period, step);
        let count = &mut self.counts[period.index(step)];
        *count = change(*count);
    }

    /// If this step is newer than the newest, clears the counts that have become too old.
    fn advance_to(&mut self, period: Period, step: u64) {
        let newest = &mut self.newest[period as usize];
        let passed = step.saturating_sub(*newest).min(period.points());
        for steps_ago in 0..passed {
            self.counts[period.index(step - steps_ago)] = 0;
        }
        *newest = step.max(*newest);
    }

    /// The count of the step that is `steps_ago` before `current_step`, or 0 if the ring does not hold that
    /// step.
    fn count(&self, period: Period, current_step: u64, steps_ago: u64) -> u64 {
        // In a young cluster, a period reaches back before time zero.
        let Some(step) = current_step.checked_sub(steps_ago) else { return 0 };
        let newest = self.newest[period as usize];
        let is_in_ring = step <= newest && step + period.points() > newest;
        if is_in_ring { self.counts[period.index(step)] } else { 0 }
    }
}

impl Stats for Series {
    // These are the places for the consumers of one resource or quota.
    const STEADY_PLACES: usize = 8;
    const NEWCOMER_PLACES: usize = 4;

    fn activity_in_last(&self, period: Period, steps: u64, now: ClusterTime) -> u64 {
        self.sum_of_last(period, steps, now)
    }

    fn merge(&mut self, other: &Series, _: ClusterTime, _: LogVersion) {
        self.combine(other, u64::saturating_add);
    }
}

impl<C> Encode<C> for Series {
    fn encode<W: encode::Write>(
        &self,
        e: &mut Encoder<W>,
        ctx: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        self.0.as_deref().encode(e, ctx)
    }
}

impl<'b, C> Decode<'b, C> for Series {
    fn decode(d: &mut Decoder<'b>, ctx: &mut C) -> Result<Series, decode::Error> {
        Option::<Rings>::decode(d, ctx).map(|counts| Series(counts.map(Arc::new)))
    }
}
