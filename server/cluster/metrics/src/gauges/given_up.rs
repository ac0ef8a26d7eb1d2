//! The gauge of the slots that calls hold after they were given up. A template has the sum of its instances.

use std::{cmp::Reverse, collections::BTreeMap, fmt};

use prometheus_client::encoding::DescriptorEncoder;
use tollgate_limiter::{LimitName, ResourceName, ResourcesCopy};

use super::encoding::gauge;
use crate::series::SERIES_MAX;

/// The slots of each concurrency limit.
#[derive(Default)]
pub(super) struct GivenUpSlots(BTreeMap<(ResourceName, LimitName), u64>);

impl GivenUpSlots {
    /// Adds the slots of the resource or instance `name`.
    pub fn add(&mut self, name: &ResourceName, resources: &ResourcesCopy) {
        for (limit, slots) in resources.given_up_slots(name) {
            *self.0.entry((resources.series_name(name).clone(), limit.clone())).or_default() += slots;
        }
    }

    /// Keeps the limits with the most slots if there are too many series.
    pub fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut series = Vec::new();
        for ((resource, limit), slots) in &self.0 {
            series.push(([("resource", resource.as_str()), ("limit", limit.as_str())], *slots));
        }
        series.sort_by_key(|(_, slots)| Reverse(*slots));
        series.truncate(SERIES_MAX);
        let help = "Slots that are held by unanswered calls, by expired leases, and by workers whose heartbeats have stopped";
        gauge(encoder, "given_up_slots", help, None, series)
    }
}
