//! Cluster time: the one clock of the whole cluster, made of clocks that may be wrong.
//!
//! The leader stamps each entry; no other node reads a clock to apply it. A stamp is the last one plus what the leader's own
//! *monotonic* clock counted since: no jump of a wall clock changes it.
//!
//! * A follower anchors its clock anew at each entry of a living leader. Should it lead one day, its time lags by what
//!   the last entry took to arrive: the error is on the safe side, buckets refill later and leases live longer.
//! * Leaders lag by different amounts, and a new leader must not make up for the lag of the one before it: a lease that a
//!   lagging leader granted would end early. So a new leader continues from the last entry of the previous one, even if its own
//!   anchor lags less.
//! * A leader keeps the anchor that it began with. Were it to anchor at the entries that it applies itself, each would
//!   lose the time between its proposal and its application, and time would stand still under load.
//! * After a restart there is no anchor: the outage was measured by no monotonic clock. Time stands still until a quorum
//!   of wall clocks was read. Then it advances by the time that they show since the last stamp: from the *upper* median at the
//!   stamp, which each entry carries, to the *lower* median now. A single wrong clock, ahead or behind, then or now, creates no
//!   time, and so no quota. Nor does a reading that arrives late: the peer's clock now shows at least the reading, and at most
//!   the reading plus all the time since the moment that the peer echoed ([`super::echoes`]). Until a quorum was read the leader
//!   proposes nothing. Nor does it while it does not know what the clocks show at most, or the next outage would seem to begin
//!   too early.
//!
//! Wall time, for windows that are tied to the calendar, is the lower median, and never goes backwards; while there is no
//! quorum of readings it advances as cluster time does.

use std::collections::BTreeMap;

use tollgate_limiter::{Nanos, Stamp, WallTime, seeded_bug};

use crate::clock::ClockReading;

use super::members::NodeId;

/// By how much a monotonic clock runs fast or slow at most, in millionths: what NTP corrects a healthy oscillator by.
const DRIFT_PPM_MAX: u64 = 500;

/// A reading of a wall clock that is older than this is not counted.
pub const WALL_FRESH: Nanos = Nanos::from_secs(3);

/// Cluster time as one node knows it.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    own: NodeId,
    anchor: Option<Anchor>,
    peers: BTreeMap<NodeId, PeerClock>,
}

/// A moment on both scales: a stamp, and when it was the present by this node's monotonic clock, or later.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    stamp: Stamp,
    monotonic: Nanos,
    /// The term of the leader whose time this is; `None` if that is not known.
    term: Option<u64>,
}

impl Anchor {
    /// The least that the clock of that leader shows when this node's clock shows `monotonic`.
    fn at_least(self, monotonic: Nanos) -> Stamp {
        let elapsed = monotonic.saturating_sub(self.monotonic);
        let drifted = elapsed.0.div_ceil(1_000_000) * 2 * DRIFT_PPM_MAX;
        self.stamp.after(elapsed.saturating_sub(Nanos(drifted)))
    }
}

/// What is known of a peer's wall clock.
#[derive(Clone, Copy, Debug)]
struct PeerClock {
    /// The last reading that arrived, and when it did: by now the clock shows at least that, plus the time since.
    at_least: WallReading,
    /// The reading with the latest echoed moment: by now the clock shows at most that, plus the time since that moment. Messages
    /// overtake each other, so a later message with an earlier echo, or without one, does not replace it.
    at_most: Option<WallReading>,
}

/// What a peer's wall clock showed, and a moment of this node's monotonic clock.
#[derive(Clone, Copy, Debug)]
struct WallReading {
    wall: WallTime,
    at: Nanos,
}

impl WallReading {
    /// What the clock shows when this node's monotonic clock shows `monotonic`; `None` if the reading is too old.
    fn by(self, monotonic: Nanos) -> Option<WallTime> {
        let age = monotonic.saturating_sub(self.at);
        (age <= WALL_FRESH).then(|| WallTime(self.wall.0.saturating_add_unsigned(age.0)))
    }
}

/// The stamp of an entry that is being applied, or of a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Stamped {
    /// The state's time with it.
    pub state: Stamp,
    /// The term of the leader that stamped it; `None` for a snapshot, which does not contain it.
    pub term: Option<u64>,
    /// It was stamped before this moment of this node's monotonic clock.
    pub before: Nanos,
    /// Whether the present leader has stamped it: that leader is alive, and its clock runs.
    pub is_present: bool,
}

impl ClusterClock {
    /// The clock of node `own`, which has just started.
    pub fn new(own: NodeId) -> ClusterClock {
        ClusterClock { own, anchor: None, peers: BTreeMap::new() }
    }

    /// Records a peer's wall clock. The peer read it after this node's monotonic clock showed `since`, if that is known.
    pub fn record_peer(&mut self, from: NodeId, wall: WallTime, since: Option<Nanos>, now: ClockReading) {
        let before = self.peers.get(&from).and_then(|peer| peer.at_most);
        let reading = since.map(|at| WallReading { wall, at });
        let at_most = before.into_iter().chain(reading).max_by_key(|reading| reading.at);
        self.peers.insert(from, PeerClock { at_least: WallReading { wall, at: now.monotonic }, at_most });
    }

    /// An entry of another leader, or of an earlier term of this node, is applied.
    ///
    /// Time continues from its stamp. If the clock has this leader's time already, an entry that arrives late does not set it
    /// back: the time since the anchor counts, less what the two clocks may have drifted apart. A clock without an anchor does
    /// not take one from an old entry: how long ago that was is not known yet.
    pub fn follow(&mut self, Stamped { state, term, before, is_present }: Stamped) {
        if seeded_bug!("lag-is-made-up") && self.anchor.is_some() && !is_present {
            return;
        }
        let stamp = match self.anchor {
            None if !is_present => return,
            Some(anchor) if term.is_some() && anchor.term == term => state.max(anchor.at_least(before)),
            _ => state,
        };
        self.anchor = Some(Anchor { stamp, monotonic: before, term });
    }

    /// The state's time was `state` when this leader's monotonic clock showed `monotonic`. A restore moves that time forward, and the
    /// clock continues from there.
    pub fn keep_up(&mut self, state: Stamp, monotonic: Nanos) {
        if let Some(anchor) = &mut self.anchor
            && anchor.stamp.after(monotonic.saturating_sub(anchor.monotonic)).cluster < state.cluster
        {
            (anchor.stamp, anchor.monotonic) = (state, monotonic);
        }
    }

    /// Gives the clock of a leader an anchor, if it has none: the outage is measured by the wall clocks of a quorum of `voters`,
    /// which showed at most `wall_at_most` at `state`. A new cluster begins at zero, with their wall time. Returns what the clocks
    /// show at most now, if time runs. While that is not known, time does not run: the beginning of the next outage would not be
    /// known either.
    pub fn resume(
        &mut self,
        state: Stamp,
        wall_at_most: WallTime,
        voters: &[NodeId],
        now: ClockReading,
    ) -> Option<WallTime> {
        let upper = self.upper_median(voters, now)?;
        if self.anchor.is_none() {
            let lower = self.lower_median(voters, now)?;
            let is_newborn = state == Stamp::default();
            let outage = if is_newborn { Nanos::ZERO } else { wall_between(wall_at_most, lower) };
            let stamp = Stamp { cluster: state.cluster + outage, wall: lower.max(state.wall) };
            self.anchor = Some(Anchor { stamp, monotonic: now.monotonic, term: None });
        }
        Some(upper)
    }

    /// The present, never before `state`.
    pub fn stamp(&self, state: Stamp, voters: &[NodeId], now: ClockReading) -> Stamp {
        let Some(anchor) = self.anchor else { return state };
        let elapsed = Nanos(now.monotonic.0.saturating_sub(anchor.monotonic.0));
        let elapsed = match seeded_bug!("wall-clock-stamps") {
            true => wall_between(anchor.stamp.wall, now.wall),
            false => elapsed,
        };
        let mut stamp = anchor.stamp.after(elapsed);
        if let Some(lower) = self.lower_median(voters, now) {
            stamp.wall = lower;
        }
        stamp.max(state)
    }

    /// How far a node's wall clock is at least ahead of this node's; negative: behind. A reading that arrives late never counts as
    /// a clock that is behind. `None` without a fresh reading.
    pub fn offset_ns(&self, id: NodeId, now: ClockReading) -> Option<i64> {
        if id == self.own {
            return Some(0);
        }
        let peer = self.peers.get(&id)?;
        let offset = |reading: WallReading| Some(reading.by(now.monotonic)?.0.saturating_sub(now.wall.0));
        let (at_least, at_most) = (offset(peer.at_least)?, peer.at_most.and_then(offset));
        Some(at_most.unwrap_or_default().min(0).max(at_least))
    }

    /// The least that the median of the voters' wall clocks can show, whatever the clocks without a fresh reading show. `None`
    /// without fresh readings of a quorum.
    fn lower_median(&self, voters: &[NodeId], now: ClockReading) -> Option<WallTime> {
        let walls = self.walls(voters, now, |peer| Some(peer.at_least))?;
        if seeded_bug!("fastest-wall-clock") {
            return walls.last().copied();
        }
        walls.iter().rev().nth(voters.len() / 2).copied()
    }

    /// The most that the median can show.
    fn upper_median(&self, voters: &[NodeId], now: ClockReading) -> Option<WallTime> {
        let walls = self.walls(voters, now, |peer| peer.at_most)?;
        if seeded_bug!("fastest-wall-clock") {
            return walls.first().copied();
        }
        walls.get(voters.len() / 2).copied()
    }

    /// What the wall clocks of a quorum show by now, ascending, each by the reading that `reading_of` selects.
    fn walls(
        &self,
        voters: &[NodeId],
        now: ClockReading,
        reading_of: impl Fn(&PeerClock) -> Option<WallReading>,
    ) -> Option<Vec<WallTime>> {
        let wall_of = |id: &NodeId| {
            if *id == self.own {
                return Some(now.wall);
            }
            reading_of(self.peers.get(id)?)?.by(now.monotonic)
        };
        let mut walls: Vec<_> = voters.iter().filter_map(wall_of).collect();
        walls.sort_unstable();
        (walls.len() > voters.len() / 2).then_some(walls)
    }
}

/// From `earlier` to `later`; zero if it is the other way round.
fn wall_between(earlier: WallTime, later: WallTime) -> Nanos {
    Nanos(u64::try_from(later.0.saturating_sub(earlier.0)).unwrap_or(0))
}

#[cfg(test)]
mod tests;
