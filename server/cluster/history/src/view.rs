//! Answers queries of the call history: turns its ring buffers into lists of counts for the last hour, day or
//! week. Each count covers one time bucket, called a *step*.

use std::ops::Range;

use minicbor::{Decode, Encode};
use tollgate_limiter::{ClusterTime, Label, Nanos, ResourceName, ResourcePattern, Stamp, WallTime};

use super::{History, Period, ResourceHistory, busiest::Stats, series::Series};

/// The counts of a period. Each list has one count for each step, oldest first, or is empty if nothing was
/// counted.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HistoryView {
    /// When the first step began.
    #[n(0)]
    pub begins_at: WallTime,
    /// How long a step is.
    #[n(1)]
    pub step: Nanos,
    /// How many steps there are.
    #[n(2)]
    pub steps: u64,
    /// The resources that have their own counts, sorted by name.
    #[n(3)]
    pub resources: Vec<ResourceView>,
    /// The sum of all other resources, if there are any, and the reader may see them.
    #[n(4)]
    pub others: Option<ResourceView>,
    /// Whether the view is of one resource, whose calls of this period may be in the sum of the others.
    #[cbor(n(5), default)]
    pub is_counted_under_others: bool,
    /// The present time, if the last step is still in progress.
    #[n(6)]
    pub in_progress_at: Option<WallTime>,
}

/// The counts of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ResourceView {
    /// The resource; none for the sum of several.
    #[n(0)]
    pub resource: Option<ResourceName>,
    /// Calls that were permitted, without those that were never sent.
    #[n(1)]
    pub calls: Vec<u64>,
    /// Calls that the vendor refused because of its limits.
    #[n(2)]
    pub throttled: Vec<u64>,
    /// Calls that the vendor refused as invalid.
    #[n(3)]
    pub client_errors: Vec<u64>,
    /// Calls that failed at the vendor.
    #[n(4)]
    pub server_errors: Vec<u64>,
    /// Calls without an answer in time.
    #[n(5)]
    pub timeouts: Vec<u64>,
    /// The most requests that waited at a time.
    #[n(6)]
    pub waiting: Vec<u64>,
    /// Each consumer's use of the quota, by name.
    #[n(7)]
    pub consumers: Vec<ConsumerView>,
    /// The use of all other consumers together.
    #[n(8)]
    pub other_consumers: Vec<u64>,
    /// Calls that were released as unanswered.
    #[cbor(n(9), default)]
    pub unanswered: Vec<u64>,
    /// Leases that ended without a release.
    #[cbor(n(10), default)]
    pub expired_leases: Vec<u64>,
}

/// One consumer's use of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ConsumerView {
    /// The consumer. Empty for calls that name none.
    #[n(0)]
    pub consumer: Label,
    /// The cost of its calls.
    #[n(1)]
    pub cost: Vec<u64>,
}

impl History {
    /// The counts of the period that ends at `now`, for one resource, or for all that match a pattern in
    /// `within`. Without patterns, all resources match. A template holds the sum of its instances, so it
    /// matches only a pattern that covers them all.
    pub fn view(
        &self,
        resource: Option<&ResourceName>,
        within: &[ResourcePattern],
        period: Period,
        now: Stamp,
    ) -> HistoryView {
        let step = period.step().0;
        // Compute how long ago the first step began: all complete steps, plus the elapsed part of the current
        // step.
        let nanos_since_first_step = (period.points() - 1) * step + now.cluster.0 % step;

        let is_visible = |name| within.is_empty() || within.iter().any(|pattern| pattern.matches_whole(name));
        let mut resources = Vec::new();
        for (name, history) in self.resources.iter() {
            let is_requested = resource.is_none_or(|resource| resource == name);
            if is_requested && is_visible(name) {
                resources.push(history.view(Some(name), period, now));
            }
        }
        resources.retain(|view| !view.is_empty());

        // The sum of the other resources cannot be filtered, so only an unfiltered view has it.
        let is_unfiltered = resource.is_none() && within.is_empty();
        let others = if is_unfiltered { Some(self.resources.others().view(None, period, now)) } else { None };
        HistoryView {
            begins_at: WallTime(now.wall.0.saturating_sub_unsigned(nanos_since_first_step)),
            step: period.step(),
            steps: period.points(),
            resources,
            others: others.filter(|view| !view.is_empty()),
            is_counted_under_others: resource
                .is_some_and(|name| is_visible(name) && self.may_be_in_others(name, period, now.cluster)),
            in_progress_at: Some(now.wall),
        }
    }

    /// Whether the sum of the other resources was active in a part of the period in which the resource had no
    /// counts of its own.
    fn may_be_in_others(&self, name: &ResourceName, period: Period, now: ClusterTime) -> bool {
        let others = self.resources.others();
        let activity = others.activity(period, now);
        if self.resources.get(name).is_none() {
            return activity > 0;
        }
        let Some(named_since) = self.resources.named_since(name) else { return false };
        let later_steps = period.step_at(now).saturating_sub(period.step_at(named_since));
        activity > others.activity_in_last(period, later_steps.min(period.points()), now)
    }
}

impl HistoryView {
    /// The end of the time that the view covers.
    pub fn ends_at(&self) -> WallTime {
        self.in_progress_at.unwrap_or(self.start_of(self.steps))
    }

    /// Keeps only the steps that overlap `span`, and the resources and consumers that have counts in them.
    pub fn narrowed_to(mut self, span: Range<WallTime>) -> HistoryView {
        let nanos_until = |time: WallTime| time.0.saturating_sub(self.begins_at.0).max(0).cast_unsigned();
        let end = nanos_until(span.end).div_ceil(self.step.0).min(self.steps);
        let first = (nanos_until(span.start) / self.step.0).min(end);

        for resource in self.resources.iter_mut().chain(&mut self.others) {
            resource.keep_steps(first as usize..end as usize);
        }
        self.resources.retain(|view| !view.is_empty());
        self.others.take_if(|view| view.is_empty());
        HistoryView {
            begins_at: self.start_of(first),
            steps: end - first,
            in_progress_at: self.in_progress_at.filter(|_| end == self.steps),
            ..self
        }
    }

    fn start_of(&self, step: u64) -> WallTime {
        WallTime(self.begins_at.0.saturating_add_unsigned(step * self.step.0))
    }
}

impl ResourceHistory {
    fn view(&self, resource: Option<&ResourceName>, period: Period, now: Stamp) -> ResourceView {
        let counts = |series: &Series| series.counts(period, now.cluster);
        let mut consumers = Vec::new();
        for (consumer, series) in self.consumers.iter() {
            let cost = counts(series);
            if !cost.is_empty() {
                consumers.push(ConsumerView { consumer: consumer.clone(), cost });
            }
        }
        ResourceView {
            resource: resource.cloned(),
            calls: counts(&self.calls),
            throttled: counts(&self.throttled),
            client_errors: counts(&self.client_errors),
            server_errors: counts(&self.server_errors),
            timeouts: counts(&self.timeouts),
            waiting: counts(&self.waiting),
            consumers,
            other_consumers: counts(self.consumers.others()),
            unanswered: counts(&self.unanswered),
            expired_leases: counts(&self.expired_leases),
        }
    }
}

impl ResourceView {
    fn keep_steps(&mut self, steps: Range<usize>) {
        let ResourceView {
            resource: _,
            calls,
            throttled,
            client_errors,
            server_errors,
            timeouts,
            waiting,
            consumers,
            other_consumers,
            unanswered,
            expired_leases,
        } = self;
        let of_resource = [
            calls,
            throttled,
            client_errors,
            server_errors,
            timeouts,
            waiting,
            other_consumers,
            unanswered,
            expired_leases,
        ];
        let of_consumers = consumers.iter_mut().map(|view| &mut view.cost);
        for counts in of_resource.into_iter().chain(of_consumers) {
            let kept = counts.get(steps.clone()).unwrap_or_default();
            *counts = if kept.iter().all(|count| *count == 0) { Vec::new() } else { kept.to_vec() };
        }
        consumers.retain(|view| !view.cost.is_empty());
    }

    fn is_empty(&self) -> bool {
        let ResourceView { calls, throttled, client_errors, server_errors, timeouts, waiting, .. } = self;
        [
            calls,
            throttled,
            client_errors,
            server_errors,
            timeouts,
            waiting,
            &self.unanswered,
            &self.expired_leases,
        ]
        .iter()
        .all(|counts| counts.is_empty())
    }
}
