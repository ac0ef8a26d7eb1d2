//! The longest duration of about the last day.

use minicbor::{Decode, Encode};

use crate::model::{ClusterTime, Nanos};

const DAY: Nanos = Nanos::from_secs(24 * 3_600);

/// Two maxima that rotate, so a duration is remembered for one to two days. Only a new duration rotates them,
/// so Friday's maximum survives a weekend without calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DailyMaximum {
    #[n(0)]
    day_began_at: ClusterTime,
    #[n(1)]
    today: Nanos,
    #[n(2)]
    yesterday: Nanos,
}

impl DailyMaximum {
    pub fn new(first: Nanos, now: ClusterTime) -> DailyMaximum {
        DailyMaximum { day_began_at: now, today: first, yesterday: Nanos::ZERO }
    }

    pub fn record(&mut self, duration: Nanos, now: ClusterTime) {
        if now.since(self.day_began_at) >= DAY {
            *self = DailyMaximum { day_began_at: now, today: Nanos::ZERO, yesterday: self.today };
        }
        self.raise(duration);
    }

    /// Counts a duration for the current day.
    pub fn raise(&mut self, duration: Nanos) {
        self.today = self.today.max(duration);
    }

    /// The maximum, unless it was outdated when the current day of `other` began.
    pub fn get_as_of(&self, other: &DailyMaximum) -> Option<Nanos> {
        (!self.is_outdated(other.day_began_at)).then(|| self.get())
    }

    pub fn get(&self) -> Nanos {
        self.today.max(self.yesterday)
    }

    /// Whether every recorded duration is at least a day old.
    pub fn is_outdated(&self, now: ClusterTime) -> bool {
        now.since(self.day_began_at) >= DAY + DAY
    }
}
