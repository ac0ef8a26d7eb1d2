//! Encodes metrics as OpenMetrics, or in the Prometheus text format if the scraper asks for it.

use std::fmt;

use axum::http::{HeaderMap, header::ACCEPT};
use prometheus_client::{encoding::text::encode, registry::Registry};

/// The format of the metrics page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exposition {
    /// OpenMetrics. This is the default, also for scrapers that accept any format.
    OpenMetrics,
    /// The older Prometheus text format, which `promtool check metrics` and some collectors need.
    PrometheusText,
}

impl Exposition {
    /// Chooses the format from the request's `Accept` header.
    pub fn wanted(headers: &HeaderMap) -> Exposition {
        let accepted = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        if accepted.contains("text/plain") && !accepted.contains("application/openmetrics-text") {
            Exposition::PrometheusText
        } else {
            Exposition::OpenMetrics
        }
    }

    /// The `Content-Type` of this format.
    pub fn content_type(self) -> &'static str {
        match self {
            Exposition::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Exposition::PrometheusText => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Encodes the metrics. Takes tens of milliseconds if thousands of resources are in use.
    ///
    /// # Errors
    ///
    /// Fails if a metric cannot be encoded.
    pub fn write(self, registry: &Registry) -> Result<String, fmt::Error> {
        let mut text = String::new();
        encode(&mut text, registry)?;
        Ok(match self {
            Exposition::OpenMetrics => text,
            Exposition::PrometheusText => to_prometheus_text(&text),
        })
    }
}

/// Converts OpenMetrics to the Prometheus text format. Samples are unchanged. Counters get `_total` in their
/// `HELP` and `TYPE` lines, and the `UNIT` and `EOF` lines are dropped.
fn to_prometheus_text(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    // A `HELP` line is held back until the `TYPE` line after it says whether the metric is a counter.
    let mut pending_help = "";
    for line in open_metrics.lines() {
        if let Some(name_and_help) = line.strip_prefix("# HELP ") {
            pending_help = name_and_help;
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|line| line.split_once(' '))
        {
            let suffix = if kind == "counter" { "_total" } else { "" };
            let help = pending_help.strip_prefix(name).unwrap_or_default();
            text.extend(["# HELP ", name, suffix, help, "\n# TYPE ", name, suffix, " ", kind, "\n"]);
        } else if !line.starts_with("# ") {
            text.extend([line, "\n"]);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use prometheus_client::{
        metrics::{counter::Counter, gauge::Gauge},
        registry::Unit,
    };

    use super::*;

    fn accepting(accept: &'static str) -> Exposition {
        Exposition::wanted(&HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]))
    }

    #[test]
    fn metrics_use_openmetrics_format_unless_the_scraper_accepts_only_plain_text() {
        assert_eq!(Exposition::wanted(&HeaderMap::new()), Exposition::OpenMetrics);
        assert_eq!(accepting("*/*"), Exposition::OpenMetrics);
        assert_eq!(accepting("text/plain"), Exposition::PrometheusText);
        let prometheus =
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.2,*/*;q=0.1";
        assert_eq!(accepting(prometheus), Exposition::OpenMetrics);
    }

    #[test]
    fn prometheus_text_declares_counters_with_the_total_suffix() {
        let mut registry = Registry::default();
        registry.register("grants", "Permits granted", Counter::<u64>::default());
        registry.register_with_unit("log", "Log on disk", Unit::Bytes, Gauge::<i64>::default());
        let expected = "# HELP grants_total Permits granted.\n# TYPE grants_total counter\ngrants_total 0\n\
                        # HELP log_bytes Log on disk.\n# TYPE log_bytes gauge\nlog_bytes 0\n";
        assert_eq!(Exposition::PrometheusText.write(&registry).unwrap(), expected);
    }
}
