//! Tests of `Series`, a family of Prometheus counters with a bounded number of label sets.

use std::{fmt::Write, sync::mpsc, thread, time::Duration};

use prometheus_client::{encoding::text::encode, registry::Registry};

use crate::labels::ResourceLabels;

use super::*;

fn labels(number: usize) -> ResourceLabels {
    ResourceLabels { resource: format!("vendor/{number}") }
}

fn registered_series() -> (Series<ResourceLabels>, Registry) {
    let series = Series::default();
    let mut registry = Registry::default();
    registry.register("grants", "Permits", series.clone());
    (series, registry)
}

fn scrape(registry: &Registry) -> String {
    let mut text = String::new();
    encode(&mut text, registry).unwrap();
    text
}

#[test]
fn labels_beyond_the_limit_are_counted_in_the_overflow_series() {
    let (series, registry) = registered_series();
    assert!(!scrape(&registry).contains("grants"));

    // Add 20 more labels than fit. Existing series keep counting.
    for number in 0..SERIES_MAX + 20 {
        series.add(labels(number), 1);
    }
    series.add(labels(7), 1);
    let text = scrape(&registry);
    let lines: Vec<_> = text.lines().filter(|line| line.starts_with("grants_total")).collect();
    assert_eq!(lines.len(), SERIES_MAX + 1);
    assert!(lines.contains(&r#"grants_total{resource="vendor/7"} 2"#));
    assert!(lines.contains(&r#"grants_total{resource="(others)"} 20"#), "{lines:?}");

    // Removing a series makes room for a new label.
    series.remove(&labels(7));
    series.add(labels(SERIES_MAX + 30), 1);
    assert!(
        scrape(&registry).contains(&format!("vendor/{}\"}} 1\n", SERIES_MAX + 30)),
        "the new label did not get its own series"
    );
}

#[test]
fn idle_series_are_evicted_when_the_table_overflows() {
    let (series, _) = registered_series();
    let cached: Vec<_> = (0..SERIES_MAX).map(|number| series.add(labels(number), 1)).collect();
    let evict_after_intervals =
        |intervals: u64| series.table.lock().evict_idle(Nanos(EVICTION_INTERVAL.0 * intervals));
    // Leave the first 100 series idle for an interval. They stay, because the table is full but has not
    // overflowed.
    evict_after_intervals(1);
    for count in cached.iter().skip(100) {
        assert!(count.try_add(100));
    }
    evict_after_intervals(2);
    assert!(cached.iter().all(CachedCount::exists), "a series was evicted without an overflow");

    // Overflow the table. The next check evicts the 100 idle series, which makes room for the new label.
    assert!(!series.add(labels(SERIES_MAX), 1).exists());
    for count in cached.iter().skip(100) {
        assert!(count.try_add(100));
    }
    evict_after_intervals(3);
    // `try_add` returns false for a series that was evicted.
    let evicted = cached.iter().take_while(|count| !count.try_add(1)).count();
    assert_eq!(evicted, 100);
    assert!(cached[evicted..].iter().all(CachedCount::exists));
    assert!(series.add(labels(SERIES_MAX), 1).exists());
}

#[test]
fn duration_metrics_are_exported_in_seconds() {
    let series = Series::of_durations();
    let mut registry = Registry::default();
    registry.register("held", "Time", series.clone());
    series.add(labels(1), 1_500_000_000);
    assert!(scrape(&registry).contains("held_total{resource=\"vendor/1\"} 1.5\n"));
}

/// A scrape's output that changes the series from another thread in mid-scrape, as the leader may during a
/// slow scrape.
struct InterferingOutput {
    series: Series<ResourceLabels>,
    has_counted: bool,
}

impl Write for InterferingOutput {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if text.contains("vendor/1") && !self.has_counted {
            let series = self.series.clone();
            let (done_sender, done_receiver) = mpsc::channel();
            thread::spawn(move || {
                series.add(labels(2), 1);
                series.remove(&labels(1));
                let _ = done_sender.send(());
            });
            self.has_counted = done_receiver.recv_timeout(Duration::from_secs(20)).is_ok();
            return if self.has_counted { Ok(()) } else { Err(fmt::Error) };
        }
        Ok(())
    }
}

#[test]
fn a_metric_can_be_incremented_while_a_scrape_is_in_progress() {
    let (series, registry) = registered_series();
    series.add(labels(1), 1);
    let mut output = InterferingOutput { series, has_counted: false };
    assert!(encode(&mut output, &registry).is_ok());
    assert!(output.has_counted);
}
