//! Writes one gauge to the metrics page. Each series is a pair of labels and a value, such as
//! `([("resource", "crm")], 3)`. A gauge without series is omitted.

use std::fmt;

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeGaugeValue},
    metrics::MetricType,
    registry::Unit,
};

/// `tools/reference/metrics.py` finds the gauges by the calls of this function.
pub(super) fn gauge<'a, const N: usize, V: EncodeGaugeValue>(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    series: impl IntoIterator<Item = ([(&'static str, &'a str); N], V)>,
) -> fmt::Result {
    let mut series = series.into_iter().peekable();
    if series.peek().is_none() {
        return Ok(());
    }
    let mut encoder = encoder.encode_descriptor(name, &format!("{help}."), unit, MetricType::Gauge)?;
    series.try_for_each(|(labels, value)| encoder.encode_family(&labels)?.encode_gauge(&value))
}
