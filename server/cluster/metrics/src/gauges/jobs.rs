//! The gauges of the denied jobs that will come back. Only the leader knows them.

use std::{cmp::Reverse, collections::BTreeMap, fmt};

use prometheus_client::{encoding::DescriptorEncoder, registry::Unit};
use tollgate_limiter::{JobsInLine, ResourceName, ResourcesCopy};

use super::encoding::gauge;
use crate::{labels::OTHERS, seconds, series::SERIES_MAX};

/// Sums the jobs of each template's instances. The longest lines get their own series, and the rest share
/// one.
pub(super) fn by_series(
    mut lines: Vec<(ResourceName, JobsInLine)>,
    resources: &ResourcesCopy,
) -> BTreeMap<String, JobsInLine> {
    lines.sort_by_key(|(_, jobs)| Reverse(jobs.count));
    let mut sums = BTreeMap::<String, JobsInLine>::new();
    for (resource, jobs) in lines {
        let name = resources.series_name(&resource).as_str();
        let name = if sums.len() < SERIES_MAX || sums.contains_key(name) { name } else { OTHERS };
        let sum = sums.entry(name.to_owned()).or_default();
        *sum = sum.merge(jobs);
    }
    sums
}

pub(super) fn encode(
    encoder: &mut DescriptorEncoder,
    by_series: BTreeMap<String, JobsInLine>,
) -> fmt::Result {
    let mut counts = Vec::new();
    let mut waits = Vec::new();
    for (resource, jobs) in &by_series {
        let labels = [("resource", resource.as_str())];
        counts.push((labels, jobs.count));
        waits.extend(jobs.known_end().map(|wait| (labels, seconds(wait))));
    }
    gauge(encoder, "jobs_in_line", "Denied jobs that will come back", None, counts)?;
    let help = "Estimated time until the last job in line runs, or until it returns if the resource has changed; \
                absent if an operator must act first";
    gauge(encoder, "last_job_wait", help, Some(&Unit::Seconds), waits)
}
