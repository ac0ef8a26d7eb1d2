//! A counter with many series, for labels that users choose.
//!
//! The families of `prometheus_client` grow with every label, and block writers while they are encoded. With thousands of resources, a
//! scrape would stall the thread that grants permits. Here the number of series is bounded, and encoding works on a copy of their list.
//!
//! The busiest labels have their own series, and the rest is summed. When the table is full, nearly idle series are evicted from time to
//! time. The busiest label is the most likely to take a free place.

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
use tollgate_replica::clock;

/// The maximum number of separate series of a metric. Further labels are counted together, under [`Labels::others`].
/// This is ten times as many resources as most clusters have, and about a megabyte for each scrape.
pub const SERIES_MAX: usize = 5_000;

/// How long series are compared before some are evicted. Each new name costs memory in the scraper.
const COMPARED_FOR: Nanos = Nanos::from_secs(600);

/// The labels that identify a series.
pub trait Labels: EncodeLabelSet + Clone + Eq + Hash {
    /// The labels of the series in which this one is counted when there are too many.
    fn others(&self) -> Self;
}

/// A counter in several series. Clones share the counts.
#[derive(Debug)]
pub struct Series<L> {
    known: Arc<Mutex<Known<L>>>,
    unit: CountedUnit,
}

#[derive(Clone, Copy, Debug)]
enum CountedUnit {
    Events,
    /// Shown as seconds.
    Nanoseconds,
}

#[derive(Debug)]
struct Known<L> {
    own: HashMap<Arc<L>, Arc<Count>>,
    // These are few, because they all have the same value for the resource label.
    others: HashMap<Arc<L>, Arc<Count>>,
    /// A label found no room since the series were last compared.
    is_short_of_room: bool,
    compared_at: Nanos,
}

#[derive(Debug, Default)]
struct Count {
    total: AtomicU64,
    /// What the total was when the series were last compared.
    compared: AtomicU64,
    is_removed: AtomicBool,
}

/// A reference to one series, which adds to it without a lock. Empty for labels without their own series.
#[derive(Debug, Default)]
pub struct CachedCount(Option<Arc<Count>>);

impl CachedCount {
    /// Adds to the series, and returns whether it still exists.
    pub fn add(&self, amount: u64) -> bool {
        let count = self.0.as_ref().filter(|count| !count.is_removed.load(Relaxed));
        count.map(|count| count.total.fetch_add(amount, Relaxed)).is_some()
    }

    /// Whether the series still exists.
    pub fn exists(&self) -> bool {
        self.0.as_ref().is_some_and(|count| !count.is_removed.load(Relaxed))
    }
}

impl<L: Labels> Series<L> {
    /// A counter of durations, to which nanoseconds are added.
    pub fn of_durations() -> Series<L> {
        Series { unit: CountedUnit::Nanoseconds, ..Series::default() }
    }

    /// Adds to the series with these labels, or to the one in which it is counted.
    pub fn add(&self, labels: L, amount: u64) -> CachedCount {
        let mut known = self.known.lock();
        let Known { own, others, .. } = &mut *known;
        let cached = match own.get(&labels) {
            Some(count) => CachedCount(Some(count.clone())),
            None if own.len() < SERIES_MAX => {
                CachedCount(Some(own.entry(Arc::new(labels)).or_default().clone()))
            }
            None => {
                others.entry(Arc::new(labels.others())).or_default().total.fetch_add(amount, Relaxed);
                known.is_short_of_room = true;
                return CachedCount::default();
            }
        };
        cached.add(amount);
        cached
    }

    /// Removes the series with these labels, which makes room for another one.
    pub fn remove(&self, labels: &L) {
        if let Some(count) = self.known.lock().own.remove(labels) {
            count.is_removed.store(true, Relaxed);
        }
    }
}

impl<L: Labels> Known<L> {
    /// If the table is full, evicts from the tenth of the series that grew least since the last comparison. Only series
    /// that grew by less than a tenth of the mean are evicted.
    fn compare(&mut self, now: Nanos) {
        if now < self.compared_at + COMPARED_FOR {
            return;
        }
        self.compared_at = now;
        let growth = |count: &Count| {
            let total = count.total.load(Relaxed);
            total - count.compared.swap(total, Relaxed)
        };
        let mut by_growth: Vec<_> =
            self.own.iter().map(|(labels, count)| (growth(count), labels.clone())).collect();
        if std::mem::take(&mut self.is_short_of_room) {
            let mean =
                by_growth.iter().map(|(growth, _)| growth).sum::<u64>() / by_growth.len().max(1) as u64;
            by_growth.sort_unstable_by_key(|(growth, _)| *growth);
            by_growth.truncate(SERIES_MAX / 10);
            for (_, labels) in by_growth.iter().take_while(|(growth, _)| growth * 10 <= mean) {
                if let Some(count) = self.own.remove(labels) {
                    count.is_removed.store(true, Relaxed);
                }
            }
        }
    }
}

impl<L> Default for Series<L> {
    fn default() -> Series<L> {
        let known = Known {
            own: HashMap::default(),
            others: HashMap::default(),
            is_short_of_room: false,
            compared_at: Nanos::ZERO,
        };
        Series { known: Arc::new(Mutex::new(known)), unit: CountedUnit::Events }
    }
}

impl<L> Clone for Series<L> {
    fn clone(&self) -> Series<L> {
        Series { known: self.known.clone(), unit: self.unit }
    }
}

impl<L> EncodeMetric for Series<L>
where
    L: Labels + fmt::Debug + Send + Sync + 'static,
{
    fn encode(&self, mut encoder: MetricEncoder) -> fmt::Result {
        let series: Vec<(Arc<L>, Arc<Count>)> = {
            let mut known = self.known.lock();
            known.compare(clock::monotonic());
            let Known { own, others, .. } = &*known;
            own.iter().chain(others).map(|(labels, count)| (labels.clone(), count.clone())).collect()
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
        let Known { own, others, .. } = &*self.known.lock();
        own.is_empty() && others.is_empty()
    }
}

#[cfg(test)]
mod tests;
