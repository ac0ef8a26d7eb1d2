//! One counter in many series, told apart by their labels, where the labels are what users define.
//!
//! `prometheus_client` has families for that. They grow with every label, and while one is encoded nobody can add to it: with thousands
//! of resources, a reader of the metrics would hold up the thread that grants permits. Here series are bounded in number, and encoding
//! works on a list of them, not on the map.
//!
//! The busiest have a series of their own, and the rest is summed: when there are more than fit, those that hardly count any more make
//! room from time to time. Who counts most is the most likely to be the next to come.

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

use crate::clock;

/// Series that a metric has of its own; what comes later is counted together, under the labels that [`Labels::others`] gives it. Ten
/// times as many resources as most clusters have; a reader gets about a megabyte.
pub const SERIES_MAX: usize = 5_000;

/// How long series are compared before some make room: each change of a name costs the reader's memory.
const COMPARED_FOR: Nanos = Nanos::from_secs(600);

/// What tells series apart.
pub trait Labels: EncodeLabelSet + Clone + Eq + Hash {
    /// The labels of the series in which this one is counted when there are too many.
    fn others(&self) -> Self;
}

/// A counter in several series. Copies are the same.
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
    // Few: resources are one of their labels, and it is the same for all.
    others: HashMap<Arc<L>, Arc<Count>>,
    /// Somebody found no room since the series were last compared.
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

/// Where something was counted: to count there again takes no lock. Empty for what has no series of its own.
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
    /// If there is no room for all, removes the tenth that counted least since the last time, as far as it counted next to nothing: less
    /// than a tenth of the mean.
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
mod tests {
    use std::{fmt::Write, sync::mpsc, thread, time::Duration};

    use prometheus_client::{encoding::text::encode, registry::Registry};

    use crate::metrics::ResourceLabels;

    use super::*;

    fn labels(number: usize) -> ResourceLabels {
        ResourceLabels { resource: format!("vendor/{number}") }
    }

    fn registered() -> (Series<ResourceLabels>, Registry) {
        let (series, mut registry) = (Series::default(), Registry::default());
        registry.register("grants", "Permits", series.clone());
        (series, registry)
    }

    fn text(registry: &Registry) -> String {
        let mut text = String::new();
        encode(&mut text, registry).unwrap();
        text
    }

    #[test]
    fn series_are_bounded_and_nothing_goes_uncounted() {
        let (series, registry) = registered();
        assert!(!text(&registry).contains("grants"));
        (0..SERIES_MAX + 20).for_each(|number| _ = series.add(labels(number), 1));
        series.add(labels(7), 1);
        let found = text(&registry);
        let lines: Vec<_> = found.lines().filter(|line| line.starts_with("grants_total")).collect();
        assert_eq!(lines.len(), SERIES_MAX + 1);
        assert!(lines.contains(&"grants_total{resource=\"vendor/7\"} 2"));
        assert!(lines.contains(&"grants_total{resource=\"(others)\"} 20"), "{lines:?}");

        series.remove(&labels(7));
        series.add(labels(SERIES_MAX + 30), 1);
        assert!(
            text(&registry).contains(&format!("vendor/{}\"}} 1\n", SERIES_MAX + 30)),
            "there is room again"
        );
    }

    #[test]
    fn who_counts_nothing_any_more_makes_room_for_the_busy() {
        let (series, _) = registered();
        let cached: Vec<_> = (0..SERIES_MAX).map(|number| series.add(labels(number), 1)).collect();
        let compare = |times: u64| series.known.lock().compare(Nanos(COMPARED_FOR.0 * times));
        compare(1);
        cached.iter().skip(100).for_each(|count| assert!(count.add(100)));
        compare(2);
        assert!(cached.iter().all(CachedCount::exists), "there was room for all");

        assert!(!series.add(labels(SERIES_MAX), 1).exists());
        cached.iter().skip(100).for_each(|count| assert!(count.add(100)));
        compare(3);
        let gone = cached.iter().take_while(|count| !count.add(1)).count();
        assert_eq!(gone, 100);
        assert!(cached[gone..].iter().all(CachedCount::exists));
        assert!(series.add(labels(SERIES_MAX), 1).exists());
    }

    #[test]
    fn durations_are_shown_in_seconds() {
        let (series, mut registry) = (Series::of_durations(), Registry::default());
        registry.register("held", "Time", series.clone());
        series.add(labels(1), 1_500_000_000);
        assert!(text(&registry).contains("held_total{resource=\"vendor/1\"} 1.5\n"));
    }

    /// Counts what is new when the first line is written, as the leader may while somebody reads slowly.
    struct Reader {
        series: Series<ResourceLabels>,
        has_counted: bool,
    }

    impl Write for Reader {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            if text.contains("vendor/1") && !self.has_counted {
                let (series, (counted, is_counted)) = (self.series.clone(), mpsc::channel());
                thread::spawn(move || {
                    series.add(labels(2), 1);
                    series.remove(&labels(1));
                    let _ = counted.send(());
                });
                self.has_counted = is_counted.recv_timeout(Duration::from_secs(20)).is_ok();
                return if self.has_counted { Ok(()) } else { Err(fmt::Error) };
            }
            Ok(())
        }
    }

    #[test]
    fn counting_does_not_wait_for_a_reader() {
        let (series, registry) = registered();
        series.add(labels(1), 1);
        let mut reader = Reader { series, has_counted: false };
        assert!(encode(&mut reader, &registry).is_ok() && reader.has_counted);
    }
}
