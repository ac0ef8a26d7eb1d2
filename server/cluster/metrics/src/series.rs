//! A counter with many series, for labels that users choose.
//!
//! A `Family` of `prometheus_client` grows with every new label value, and blocks writers while it is
//! encoded. With thousands of resources, a scrape would stall the thread that grants permits. [`Series`]
//! bounds the number of series, and encodes a copy of its list.
//!
//! Labels get a separate series while the table has room, and further labels are summed. When the table
//! overflows, nearly idle series are evicted periodically. The next label that is counted takes a freed
//! place, so busy labels tend to get the places.

use std::{
    fmt,
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use foldhash::HashMap;
use parking_lot::Mutex;
use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::MetricType,
};
use tollgate_limiter::Nanos;
use tollgate_runtime::clock;

/// The maximum number of separate series of a metric. Further labels are counted together, under
/// [`Labels::others`]. This is ten times as many resources as most clusters have, and about a megabyte for
/// each scrape.
pub const SERIES_MAX: usize = 5_000;

/// The interval between evictions of idle series. It is long because each new series costs memory in the
/// scraper.
const EVICTION_INTERVAL: Nanos = Nanos::from_secs(600);

/// The labels that identify a series.
pub trait Labels: EncodeLabelSet + Clone + Eq + Hash {
    /// Returns the labels of the overflow series, which counts these labels when the table is full.
    fn others(&self) -> Self;
}

/// A counter with a bounded number of labelled series. Clones share the counts.
#[derive(Debug)]
pub struct Series<L> {
    table: Arc<Mutex<SeriesTable<L>>>,
    unit: CountedUnit,
}

#[derive(Clone, Copy, Debug)]
enum CountedUnit {
    Events,
    /// Counted in nanoseconds, and exposed in seconds.
    Nanoseconds,
}

#[derive(Debug)]
struct SeriesTable<L> {
    /// The label sets that have their own series. At most `SERIES_MAX`.
    separate: HashMap<Arc<L>, Arc<SeriesValue>>,
    /// The overflow series. There are few, because they all have the same value for the resource label.
    others: HashMap<Arc<L>, Arc<SeriesValue>>,
    /// Whether a new label found the table full since the last eviction check.
    has_overflowed: bool,
    eviction_checked_at: Nanos,
}

#[derive(Debug, Default)]
struct SeriesValue {
    total: AtomicU64,
    /// The value of `total` at the last eviction check.
    total_at_check: AtomicU64,
    /// Set when the series leaves the table, so that each `CachedCount` that still points to it stops
    /// counting.
    is_removed: AtomicBool,
}

/// A handle for adding to one series without a lock. Empty for labels that have no series of their own.
#[derive(Debug, Default)]
pub struct CachedCount(Option<Arc<SeriesValue>>);

impl CachedCount {
    /// Adds to the series. Returns false, and adds nothing, if the handle is empty or its series was removed.
    pub fn try_add(&self, amount: u64) -> bool {
        match &self.0 {
            Some(count) if !count.is_removed.load(Relaxed) => {
                count.total.fetch_add(amount, Relaxed);
                true
            }
            _ => false,
        }
    }

    /// Whether the series still exists.
    pub fn exists(&self) -> bool {
        self.0.as_ref().is_some_and(|count| !count.is_removed.load(Relaxed))
    }
}

impl<L: Labels> Series<L> {
    /// Creates a counter of durations. Callers add nanoseconds, and scrapes show seconds.
    pub fn of_durations() -> Series<L> {
        Series { unit: CountedUnit::Nanoseconds, ..Series::default() }
    }

    /// Adds to the series with these labels. If that series does not exist and the table is full, adds to the
    /// overflow series. Returns a handle for adding to the same series again, which is empty in case of
    /// overflow.
    pub fn add(&self, labels: L, amount: u64) -> CachedCount {
        let mut table = self.table.lock();
        let SeriesTable { separate, others, .. } = &mut *table;
        let cached = match separate.get(&labels) {
            Some(count) => CachedCount(Some(count.clone())),
            None if separate.len() < SERIES_MAX => {
                CachedCount(Some(separate.entry(Arc::new(labels)).or_default().clone()))
            }
            None => {
                others.entry(Arc::new(labels.others())).or_default().total.fetch_add(amount, Relaxed);
                table.has_overflowed = true;
                return CachedCount::default();
            }
        };
        cached.try_add(amount);
        cached
    }

    /// Adds through `cached`, without a lock. If that handle is empty or stale, looks the series up and
    /// renews the handle.
    pub fn add_cached(&self, cached: &mut CachedCount, labels: impl FnOnce() -> L, amount: u64) {
        if !cached.try_add(amount) {
            *cached = self.add(labels(), amount);
        }
    }

    /// Removes the series with these labels, which makes room for another one.
    pub fn remove(&self, labels: &L) {
        if let Some(count) = self.table.lock().separate.remove(labels) {
            count.is_removed.store(true, Relaxed);
        }
    }
}

impl<L: Labels> SeriesTable<L> {
    /// Evicts nearly idle series if the table has overflowed since the last check. The candidates are the 10%
    /// of series that grew least. A candidate is evicted only if it grew by at most a tenth of the mean.
    fn evict_idle(&mut self, now: Nanos) {
        if now < self.eviction_checked_at + EVICTION_INTERVAL {
            return;
        }
        self.eviction_checked_at = now;

        // Measure even without an overflow, so that the next check covers only one interval.
        let mut by_growth = self.take_growth();
        let needs_room = std::mem::take(&mut self.has_overflowed);
        if !needs_room {
            return;
        }

        let total_growth: u64 = by_growth.iter().map(|(growth, _)| growth).sum();
        let mean_growth = total_growth / by_growth.len().max(1) as u64;
        by_growth.sort_unstable_by_key(|(growth, _)| *growth);
        by_growth.truncate(SERIES_MAX / 10);
        for (growth, labels) in by_growth {
            if growth * 10 > mean_growth {
                break;
            }
            if let Some(count) = self.separate.remove(&labels) {
                count.is_removed.store(true, Relaxed);
            }
        }
    }

    /// Returns how much each series has grown since the last check, and starts the next measurement.
    fn take_growth(&mut self) -> Vec<(u64, Arc<L>)> {
        let mut by_growth = Vec::with_capacity(self.separate.len());
        for (labels, count) in &self.separate {
            let total = count.total.load(Relaxed);
            let growth = total - count.total_at_check.swap(total, Relaxed);
            by_growth.push((growth, labels.clone()));
        }
        by_growth
    }
}

impl<L> Default for Series<L> {
    fn default() -> Series<L> {
        let table = SeriesTable {
            separate: HashMap::default(),
            others: HashMap::default(),
            has_overflowed: false,
            eviction_checked_at: Nanos::ZERO,
        };
        Series { table: Arc::new(Mutex::new(table)), unit: CountedUnit::Events }
    }
}

impl<L> Clone for Series<L> {
    fn clone(&self) -> Series<L> {
        Series { table: self.table.clone(), unit: self.unit }
    }
}

impl<L> EncodeMetric for Series<L>
where
    L: Labels + fmt::Debug + Send + Sync + 'static,
{
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        // Scrapes also drive the eviction. Copy the list, so that the lock is released before the encoding.
        let series: Vec<(Arc<L>, Arc<SeriesValue>)> = {
            let mut table = self.table.lock();
            table.evict_idle(clock::monotonic());
            let SeriesTable { separate, others, .. } = &*table;
            separate.iter().chain(others).map(|(labels, count)| (labels.clone(), count.clone())).collect()
        };
        series.iter().try_for_each(|(labels, count)| {
            let total = count.total.load(Relaxed);
            let mut encoder = encoder.encode_family(&**labels)?;
            match self.unit {
                CountedUnit::Events => encoder.encode_counter::<NoLabelSet, u64, u64>(&total, None),
                CountedUnit::Nanoseconds => {
                    encoder.encode_counter::<NoLabelSet, f64, u64>(&(total as f64 / 1e9), None)
                }
            }
        })
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Counter
    }

    fn is_empty(&self) -> bool {
        let SeriesTable { separate, others, .. } = &*self.table.lock();
        separate.is_empty() && others.is_empty()
    }
}

#[cfg(test)]
mod tests;
