//! Bounds on a peer's wall clock, from readings that arrive after an unknown network delay.
//!
//! For example, a reading of 12:00:00 arrives now, and echoes a timestamp that this node sent 2 seconds ago.
//! The peer's clock now shows between 12:00:00 and 12:00:02.

use tollgate_limiter::{Nanos, WallTime};
use tollgate_runtime::clock::ClockReading;

/// The maximum age of a wall clock reading. Older readings are ignored.
pub const WALL_READING_AGE_MAX: Nanos = Nanos::from_secs(3);

/// The lower and upper bounds on a peer's wall clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerClock {
    /// A lower bound on the peer's wall clock: the last reading received, and when it arrived. The peer's
    /// clock now shows at least that reading plus the time since its arrival.
    pub lower_bound: WallReading,
    /// An upper bound on the peer's wall clock: a reading, and a local time T that is known to precede the
    /// reading. (The peer's message proves that by echoing T.) The peer's clock now shows at most that
    /// reading plus the time since T. Messages can be reordered, so the reading with the latest T is kept.
    pub upper_bound: Option<WallReading>,
}

impl PeerClock {
    /// How far the peer's wall clock is ahead of this node's: the offset within the bounds that is closest to
    /// zero.
    pub(super) fn offset_ns(self, now: ClockReading) -> Option<i64> {
        let lower_bound = self.lower_bound.offset_ns(now)?;
        // Without an upper bound, nothing proves that the peer's clock is behind.
        let upper_bound = self.upper_bound.and_then(|reading| reading.offset_ns(now)).unwrap_or(0);
        if lower_bound > 0 {
            // The peer is certainly ahead.
            Some(lower_bound)
        } else if upper_bound < 0 {
            // The peer is certainly behind. If a jump of its clock has made the bounds cross, use the one
            // closer to zero.
            Some(upper_bound.max(lower_bound))
        } else {
            Some(0)
        }
    }
}

/// A reading of a peer's wall clock, paired with a time on this node's boot clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct WallReading {
    pub wall: WallTime,
    pub at: Nanos,
}

impl WallReading {
    /// Estimates what the peer's wall clock shows when this node's boot clock shows `boot`. Returns `None` if
    /// the reading is too old.
    pub(super) fn estimate_at(self, boot: Nanos) -> Option<WallTime> {
        let age = boot.saturating_sub(self.at);
        if age > WALL_READING_AGE_MAX {
            return None;
        }
        Some(WallTime(self.wall.0.saturating_add_unsigned(age.0)))
    }

    /// How far the peer's wall clock is ahead of this node's, according to this reading.
    fn offset_ns(self, now: ClockReading) -> Option<i64> {
        let peer_wall = self.estimate_at(now.boot)?;
        Some(peer_wall.0.saturating_sub(now.wall.0))
    }
}
