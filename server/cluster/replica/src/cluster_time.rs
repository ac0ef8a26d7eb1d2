//! Cluster time: a single clock for the whole cluster, built from node clocks that may be wrong.
//!
//! The leader stamps each entry, and no node reads a clock to apply it. A stamp is the previous stamp plus
//! the time that has elapsed on the leader's *boot* clock. That is a monotonic clock which also counts sleep,
//! so jumps of a wall clock do not affect it. An *anchor* pairs a stamp with a reading of the local boot
//! clock.
//!
//! * A follower re-anchors its clock at each entry from the current leader. If it later becomes leader, its
//!   time lags by the delivery delay of the last entry. That error is safe: buckets refill later and leases
//!   last longer.
//! * Leaders lag by different amounts, and a new leader must not make up for its predecessor's lag, or a
//!   lease granted by the lagging leader would end early. So a new leader continues from its predecessor's
//!   last entry, even if its own anchor lags less.
//! * A leader keeps the anchor that it started with. If it re-anchored at its own entries, each entry would
//!   lose the time between being proposed and being applied, and time would stand still under load.
//!
//! # Wall time
//!
//! Any one wall clock may be wrong, so the cluster uses the median of the voters' clocks. Often only bounds
//! on it are known, the *lower median* and the *upper median*. If two of three clocks were read, say 12:00
//! and 12:05, these are the bounds: the middle clock lies in that range whatever the third clock shows.
//!
//! Network delay widens the range. A peer's clock now shows at least the reading that it sent. It shows at
//! most that reading plus the time since this node sent the timestamp that the peer echoed with it
//! ([`super::echoes`]).
//!
//! Wall time, which calendar-aligned windows use, is the lower median. It goes backwards only by a
//! command in the log, after even the upper median has been well behind it for some seconds. Without
//! readings from a quorum, it advances at the same rate as cluster time.
//!
//! # Outages
//!
//! After a restart there is no anchor, because no boot clock measured the outage. Time stands still until the
//! wall clocks of a quorum have been read. Then it advances by the shortest possible outage: from the upper
//! median at the last stamp, which each entry carries, to the lower median now. So neither one wrong clock
//! nor a delayed reading creates time, and with it quota.
//!
//! The leader proposes nothing until it knows both medians. Without the upper one, the next outage would seem
//! to begin too early.

mod peer_clock;

use std::collections::BTreeMap;

use smallvec::SmallVec;
use tollgate_limiter::{Nanos, Stamp, WallTime};
use tollgate_runtime::clock::ClockReading;

pub use self::peer_clock::WALL_READING_AGE_MAX;
use self::peer_clock::{PeerClock, WallReading};
use super::members::NodeId;

/// The maximum drift of a boot clock, in parts per million. This is the largest correction that NTP applies
/// to a healthy oscillator.
const DRIFT_PPM_MAX: u64 = 500;

/// If the log's wall time is ahead of the clocks by no more than this, it just waits for them.
const WALL_LEAD_MAX: Nanos = Nanos::from_secs(10);

/// Cluster time as one node knows it.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    own_id: NodeId,
    /// `None` while the clock is not running, as after a restart.
    anchor: Option<Anchor>,
    peers: BTreeMap<NodeId, PeerClock>,
}

/// A reference point for computing cluster time from this node's boot clock. When that clock showed `boot`,
/// cluster time was at least `stamp`.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    stamp: Stamp,
    boot: Nanos,
    /// The Raft term of the leader that issued the timestamp in the `stamp` field, if known.
    term: Option<u64>,
}

impl Anchor {
    /// Estimates the leader's cluster time at the local time `boot`, by adding the elapsed time to this
    /// timestamp. Subtracts the maximum clock drift, so the estimate is never too high.
    fn earliest_time_at(self, boot: Nanos) -> Stamp {
        let elapsed = boot.saturating_sub(self.boot);
        // Count the drift twice, because this node's clock may run fast while the leader's clock runs slow.
        let drifted = elapsed.0.div_ceil(1_000_000) * 2 * DRIFT_PPM_MAX;
        self.stamp.after(elapsed.saturating_sub(Nanos(drifted)))
    }
}

/// The timestamp of a log entry that is being applied, or of a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct AppliedStamp {
    /// The state machine's time after applying the log entry or snapshot.
    pub time: Stamp,
    /// The term of the leader that issued the timestamp. `None` for a snapshot, which does not record that
    /// term.
    pub term: Option<u64>,
    /// The leader issued the timestamp at or before this time, measured on this node's boot clock.
    pub issued_no_later_than: Nanos,
    /// Whether the timestamp comes from the current leader, and so is recent. Any other timestamp may date
    /// from before an outage.
    pub is_from_current_leader: bool,
}

impl ClusterClock {
    /// The clock of node `own_id`, which has just started.
    pub fn new(own_id: NodeId) -> ClusterClock {
        ClusterClock { own_id, anchor: None, peers: BTreeMap::new() }
    }

    /// Records a reading of a peer's wall clock. If `read_after` is set, the peer took the reading after this
    /// node's boot clock showed that value.
    pub fn record_peer(
        &mut self,
        from: NodeId,
        wall: WallTime,
        read_after: Option<Nanos>,
        now: ClockReading,
    ) {
        let lower_bound = WallReading { wall, at: now.boot };
        // Messages can arrive out of order, or without `read_after`, so keep the more recent of the two upper
        // bounds.
        let old_upper_bound = self.peers.get(&from).and_then(|peer| peer.upper_bound);
        let new_upper_bound = read_after.map(|at| WallReading { wall, at });
        let upper_bound = old_upper_bound.into_iter().chain(new_upper_bound).max_by_key(|reading| reading.at);
        self.peers.insert(from, PeerClock { lower_bound, upper_bound });
    }

    /// Sets this node's cluster clock to the timestamp of an applied log entry. The entry comes from another
    /// leader, or from an earlier term of this node.
    ///
    /// If the clock was last set by the same leader, an entry that arrives late does not set it back. The
    /// clock then keeps the time that has passed since, minus the possible drift between the two nodes. If
    /// the clock is not running yet, only a recent entry starts it, because the age of other entries is
    /// unknown.
    pub fn follow(&mut self, applied: AppliedStamp) {
        let AppliedStamp { time: entry_time, term, issued_no_later_than, is_from_current_leader } = applied;
        let stamp = match self.anchor {
            None if !is_from_current_leader => return,
            // The same leader set the anchor, so a late entry must not set the clock back.
            Some(anchor) if term.is_some() && anchor.term == term => {
                let time_by_old_anchor = anchor.earliest_time_at(issued_no_later_than);
                entry_time.max(time_by_old_anchor)
            }
            // The clock starts, or the leader may have changed. Adopt that leader's time, even if it lags
            // behind the old anchor.
            _ => entry_time,
        };
        self.anchor = Some(Anchor { stamp, boot: issued_no_later_than, term });
    }

    /// Moves the leader's cluster clock forward if the state machine's time is ahead of it, as happens when a
    /// backup is restored.
    ///
    /// `applied_time` is the state machine's time, and `boot` is the current reading of this node's boot
    /// clock.
    pub fn advance_to(&mut self, applied_time: Stamp, boot: Nanos) {
        let Some(anchor) = &mut self.anchor else { return };
        let clock_time = anchor.stamp.after(boot.saturating_sub(anchor.boot));
        if clock_time.cluster < applied_time.cluster {
            anchor.stamp = applied_time;
            anchor.boot = boot;
        }
    }

    /// Starts the leader's cluster clock if it is not running yet, as after a restart of all nodes.
    ///
    /// The clock continues from `applied_time`, the last timestamp in the log, plus the length of the outage.
    /// That length is the voters' current wall time minus `last_wall_at_most`, an upper bound on the wall
    /// time at that last timestamp. A new cluster starts at cluster time zero, with the voters' wall time.
    ///
    /// Returns an upper bound on the current wall time, or `None` if no bound is known. The clock does not
    /// start without this bound, because the length of the next outage could not be measured.
    pub fn resume(
        &mut self,
        applied_time: Stamp,
        last_wall_at_most: WallTime,
        voters: &[NodeId],
        now: ClockReading,
    ) -> Option<WallTime> {
        let wall_now_at_most = self.upper_median(voters, now)?;
        if self.anchor.is_none() {
            let wall_now_at_least = self.lower_median(voters, now)?;
            let is_new_cluster = applied_time == Stamp::default();
            let outage =
                if is_new_cluster { Nanos::ZERO } else { wall_between(last_wall_at_most, wall_now_at_least) };
            let stamp = Stamp {
                cluster: applied_time.cluster + outage,
                wall: wall_now_at_least.max(applied_time.wall),
            };
            self.anchor = Some(Anchor { stamp, boot: now.boot, term: None });
        }
        Some(wall_now_at_most)
    }

    /// Returns the current cluster time and wall time. The result is never earlier than `applied_time`, the
    /// time of the last applied log entry.
    pub fn stamp(&self, applied_time: Stamp, voters: &[NodeId], now: ClockReading) -> Stamp {
        let Some(anchor) = self.anchor else { return applied_time };
        let elapsed = now.boot.saturating_sub(anchor.boot);
        let mut stamp = anchor.stamp.after(elapsed);
        if let Some(wall_now_at_least) = self.lower_median(voters, now) {
            stamp.wall = wall_now_at_least;
        }
        stamp.max(applied_time)
    }

    /// How far the log's wall time `logged` is ahead of a majority of the clocks, if that is a lot.
    pub fn wall_lead(&self, logged: WallTime, voters: &[NodeId], now: ClockReading) -> Option<Nanos> {
        Some(wall_between(self.upper_median(voters, now)?, logged)).filter(|lead| *lead > WALL_LEAD_MAX)
    }

    /// Follows a step of the log's wall time, so that no later timestamp undoes the step.
    pub fn step_wall_back(&mut self, applied_time: Stamp) {
        if let Some(Anchor { stamp, .. }) = &mut self.anchor {
            stamp.wall = applied_time.before(applied_time.cluster.since(stamp.cluster)).wall;
        }
    }

    /// Returns how far node `id`'s wall clock is ahead of this node's (negative if it is behind), or `None`
    /// without a recent reading.
    ///
    /// Network delay makes the offset uncertain, so this returns the possible offset that is closest to zero.
    /// A delayed message therefore never makes a clock appear to be behind.
    pub fn offset_ns(&self, id: NodeId, now: ClockReading) -> Option<i64> {
        if id == self.own_id {
            return Some(0);
        }
        self.peers.get(&id)?.offset_ns(now)
    }

    /// Returns a lower bound on the median of the voters' wall clocks. A voter without a recent reading
    /// counts as the earliest clock. Returns `None` without recent readings from a quorum.
    fn lower_median(&self, voters: &[NodeId], now: ClockReading) -> Option<WallTime> {
        let wall_times = self.wall_times(voters, now, |peer| Some(peer.lower_bound))?;
        wall_times.iter().rev().nth(voters.len() / 2).copied()
    }

    /// Returns an upper bound on the median of the voters' wall clocks. A voter without a recent reading
    /// counts as the latest clock.
    fn upper_median(&self, voters: &[NodeId], now: ClockReading) -> Option<WallTime> {
        let wall_times = self.wall_times(voters, now, |peer| peer.upper_bound)?;
        wall_times.get(voters.len() / 2).copied()
    }

    /// Estimates the current wall time of each voter, in ascending order. `reading_of` selects the lower or
    /// the upper bound on a peer's clock. Returns `None` without recent readings from a quorum.
    fn wall_times(
        &self,
        voters: &[NodeId],
        now: ClockReading,
        reading_of: impl Fn(&PeerClock) -> Option<WallReading>,
    ) -> Option<SmallVec<WallTime, 7>> {
        // The leader stamps every call, so the usual numbers of voters need no allocation.
        let mut wall_times = SmallVec::<WallTime, 7>::new();
        for id in voters {
            if *id == self.own_id {
                wall_times.push(now.wall);
            } else if let Some(peer) = self.peers.get(id)
                && let Some(reading) = reading_of(peer)
                && let Some(wall) = reading.estimate_at(now.boot)
            {
                wall_times.push(wall);
            }
        }
        wall_times.sort_unstable();
        (wall_times.len() > voters.len() / 2).then_some(wall_times)
    }
}

/// Returns the time from `earlier` to `later`, or zero if `later` comes first.
fn wall_between(earlier: WallTime, later: WallTime) -> Nanos {
    Nanos(u64::try_from(later.0.saturating_sub(earlier.0)).unwrap_or(0))
}

#[cfg(test)]
mod tests;
