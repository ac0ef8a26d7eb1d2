//! Durations and timestamps, as stored in the Raft log.

use std::{
    fmt,
    ops::{Add, Sub},
};

use minicbor::{Decode, Encode};

/// Nanoseconds in a millisecond.
pub const NANOS_PER_MILLI: u64 = 1_000_000;
/// Nanoseconds in a second.
pub const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A length of time in nanoseconds: up to 584 years.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Nanos(#[n(0)] pub u64);

impl Nanos {
    /// A duration of zero.
    pub const ZERO: Nanos = Nanos(0);
    /// The longest duration, which stands for "forever".
    pub const MAX: Nanos = Nanos(u64::MAX);

    /// Converts milliseconds to a duration, saturating on overflow.
    pub const fn from_millis(millis: u64) -> Nanos {
        Nanos(millis.saturating_mul(NANOS_PER_MILLI))
    }

    /// Converts seconds to a duration, saturating on overflow.
    pub const fn from_secs(secs: u64) -> Nanos {
        Nanos(secs.saturating_mul(NANOS_PER_SECOND))
    }

    /// Subtracts `other`, or returns zero if `other` is longer.
    pub const fn saturating_sub(self, other: Nanos) -> Nanos {
        Nanos(self.0.saturating_sub(other.0))
    }

    /// The duration in nanoseconds.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Whether the duration is zero.
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }
}

/// Formats the duration in the largest unit that divides it: `90 s`, `1500 ms`, `24 h`, `400 days`.
impl fmt::Display for Nanos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const HOUR: u64 = 3600 * NANOS_PER_SECOND;
        // Each entry has the shortest duration that uses the unit, the unit's length, and its name.
        let units = [
            (48 * HOUR, 24 * HOUR, "days"),
            (HOUR, HOUR, "h"),
            (10 * 60 * NANOS_PER_SECOND, 60 * NANOS_PER_SECOND, "min"),
            (NANOS_PER_SECOND, NANOS_PER_SECOND, "s"),
            (NANOS_PER_MILLI, NANOS_PER_MILLI, "ms"),
            (1_000, 1_000, "µs"),
        ];
        match units.iter().find(|(least, unit, _)| self.0 >= *least && self.0.is_multiple_of(*unit)) {
            Some((_, unit, name)) => write!(f, "{} {name}", self.0 / unit),
            None if self.0 == 0 => f.write_str("0 s"),
            None => write!(f, "{} ns", self.0),
        }
    }
}

impl Add for Nanos {
    type Output = Nanos;
    fn add(self, other: Nanos) -> Nanos {
        Nanos(self.0.saturating_add(other.0))
    }
}

/// A point in cluster time: nanoseconds since the cluster was founded. Cluster time is monotonic, and it is
/// equal on all nodes because it comes from the log. It is unrelated to wall-clock time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct ClusterTime(#[n(0)] pub u64);

impl ClusterTime {
    /// The time elapsed since `earlier`, or zero if `earlier` is in fact later.
    pub fn since(self, earlier: ClusterTime) -> Nanos {
        Nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Nanos> for ClusterTime {
    type Output = ClusterTime;
    fn add(self, span: Nanos) -> ClusterTime {
        ClusterTime(self.0.saturating_add(span.0))
    }
}

impl Sub<Nanos> for ClusterTime {
    type Output = ClusterTime;
    fn sub(self, span: Nanos) -> ClusterTime {
        ClusterTime(self.0.saturating_sub(span.0))
    }
}

/// The wall-clock time that a majority of the nodes agrees on, in nanoseconds since the Unix epoch. Of the
/// limits, only calendar windows use it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct WallTime(#[n(0)] pub i64);

/// The timestamp that the leader gives a log entry: one moment, in both cluster time and wall time. The
/// limiter never lets either time go backwards: it treats an earlier stamp as equal to the latest stamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Stamp {
    /// The moment in cluster time.
    #[n(0)]
    pub cluster: ClusterTime,
    /// The moment in wall time.
    #[n(1)]
    pub wall: WallTime,
}

impl Stamp {
    /// Advances both cluster time and wall time by `span`.
    pub fn after(self, span: Nanos) -> Stamp {
        let wall_ns = self.wall.0.saturating_add_unsigned(span.0);
        Stamp { cluster: self.cluster + span, wall: WallTime(wall_ns) }
    }

    /// Moves both cluster time and wall time back by `span`.
    pub fn before(self, span: Nanos) -> Stamp {
        let wall_ns = self.wall.0.saturating_sub_unsigned(span.0);
        Stamp { cluster: self.cluster - span, wall: WallTime(wall_ns) }
    }

    /// Combines the later cluster time and the later wall time of two stamps.
    pub fn max(self, other: Stamp) -> Stamp {
        Stamp { cluster: self.cluster.max(other.cluster), wall: self.wall.max(other.wall) }
    }
}
