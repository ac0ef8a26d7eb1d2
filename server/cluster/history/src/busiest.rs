//! A bounded table of statistics by name. Each of the busiest names has its own [`Stats`]. All other names
//! share one entry.
//!
//! Users choose the names (of resources or consumers), so there can be any number of them. When the table is
//! full, new names are counted in the shared entry, `others`. At most once per `EVICTION_INTERVAL`, the least
//! active quarter of the entries is merged into `others` to make room. A flood of new names therefore cannot
//! evict the busy names, and does not make counting slower. A free place goes to the next name that is
//! counted, which is most likely a busy name.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use tollgate_limiter::{ClusterTime, Nanos};

/// The minimum time between two evictions. It gives a busy new name time to overtake the least active old
/// name. It also keeps evictions rare, because each costs as much as counting hundreds of calls.
const EVICTION_INTERVAL: Nanos = Nanos::from_secs(600);

/// The statistics of one name.
pub trait Stats: Default {
    /// The maximum number of named entries.
    const NAMED_MAX: usize;

    /// The activity in the last week. The least active entries are evicted first.
    fn activity(&self, now: ClusterTime) -> u64;

    /// Adds the figures of another entry.
    fn merge(&mut self, other: &Self, now: ClusterTime);
}

/// The statistics of the busiest names, and the sum for all other names.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Busiest<N: Ord, S> {
    #[n(0)]
    named: BTreeMap<N, S>,
    #[n(1)]
    others: S,
    /// The time of the last eviction.
    #[n(2)]
    evicted_at: ClusterTime,
}

impl<N: Ord, S: Default> Default for Busiest<N, S> {
    fn default() -> Busiest<N, S> {
        Busiest { named: BTreeMap::new(), others: S::default(), evicted_at: ClusterTime::default() }
    }
}

impl<N: Clone + Ord, S: Stats> Busiest<N, S> {
    /// Adds the name if there is room, which may evict other names. Returns the name's own entry, or else the
    /// shared entry.
    pub fn get_or_add(&mut self, name: &N, now: ClusterTime) -> &mut S {
        self.add(name, now);
        self.get_or_others(name)
    }

    /// Returns the name's own entry, or else the shared entry. Never adds or evicts a name.
    pub fn get_or_others(&mut self, name: &N) -> &mut S {
        self.named.get_mut(name).unwrap_or(&mut self.others)
    }

    /// Gives this name an entry of its own, if it has none and there is room.
    pub fn add(&mut self, name: &N, now: ClusterTime) {
        if self.named.contains_key(name) {
            return;
        }
        if self.named.len() >= S::NAMED_MAX && now.since(self.evicted_at) >= EVICTION_INTERVAL {
            self.evict_least_active(now);
        }
        if self.named.len() < S::NAMED_MAX {
            self.named.insert(name.clone(), S::default());
        }
    }

    /// The entry of this name, if it has its own.
    pub fn get_mut(&mut self, name: &N) -> Option<&mut S> {
        self.named.get_mut(name)
    }

    /// The entry of this name, if it has its own.
    pub fn get(&self, name: &N) -> Option<&S> {
        self.named.get(name)
    }

    /// The names that have their own entry, in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = (&N, &S)> {
        self.named.iter()
    }

    /// The sum of all others.
    pub fn others(&self) -> &S {
        &self.others
    }

    /// The sum of all others, mutable.
    pub fn others_mut(&mut self) -> &mut S {
        &mut self.others
    }

    /// Whether nothing was ever counted.
    pub fn is_empty(&self) -> bool {
        self.named.is_empty()
    }

    /// Adds the entries of another table to those of the same name.
    pub fn merge(&mut self, other: &Busiest<N, S>, now: ClusterTime) {
        for (name, stats) in &other.named {
            self.get_or_add(name, now).merge(stats, now);
        }
        self.others.merge(&other.others, now);
    }

    fn evict_least_active(&mut self, now: ClusterTime) {
        self.evicted_at = now;
        let by_activity = self.named.iter().map(|(name, stats)| (stats.activity(now), name.clone()));
        let mut by_activity: Vec<_> = by_activity.collect();
        by_activity.sort_unstable();
        by_activity.truncate(S::NAMED_MAX.div_ceil(4));
        for (_, name) in by_activity {
            if let Some(stats) = self.named.remove(&name) {
                self.others.merge(&stats, now);
            }
        }
    }
}
