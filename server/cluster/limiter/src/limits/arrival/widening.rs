//! Remembers the consumers whose permits arrive too late, and decides how much of a wider dispatch tolerance
//! a new permit gets.
//!
//! The definition and its counters stay as they are. Each permit is debited with its own tolerance, so it
//! keeps that margin when the wider tolerance ends.

use minicbor::{Decode, Encode};

use crate::{
    counter::RateCounter,
    limits::{Counters, Demand, Limits},
    model::{ClusterTime, Label, LimitKind, LogVersion, Nanos, Stamp},
};

const CONSUMERS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Lateness {
    /// When the consumer last returned such a permit.
    #[n(0)]
    pub late_at: Option<ClusterTime>,
    /// Rises with each such permit, and falls with each answered call. While it is high, windows count the
    /// consumer's calls from their end, because they may have arrived late.
    #[n(1)]
    pub score: u32,
    #[n(2)]
    pub widened: Option<WidenedTolerance>,
}

/// A wider dispatch tolerance that the controller has set. It may have expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WidenedTolerance {
    #[n(0)]
    pub tolerance: Nanos,
    #[n(1)]
    pub since: ClusterTime,
    #[n(2)]
    pub until: ClusterTime,
}

impl Limits {
    /// Widens the dispatch tolerance of one consumer, or of all if that is `None`.
    pub(crate) fn widen_tolerance(
        &mut self,
        consumer: Option<&Label>,
        tolerance: Nanos,
        until: ClusterTime,
        now: ClusterTime,
    ) {
        let widened = Some(WidenedTolerance { tolerance, since: now, until });
        let arrivals = &mut self.arrivals;
        if let Some(consumer) = consumer {
            return arrivals.late_consumers.set(consumer, Lateness { widened, ..Lateness::default() });
        }
        arrivals.widened = widened;
        // The delay explains the permits that came back, so they no longer suggest that calls are sent late.
        arrivals.late_calls = 0;
        arrivals.late_consumers.clear_scores();
    }

    /// The wider tolerances that are in force, each with its consumer. `None` stands for all consumers.
    pub(crate) fn widenings(
        &self,
        now: ClusterTime,
    ) -> impl Iterator<Item = (Option<&Label>, WidenedTolerance)> {
        let of_all = self.arrivals.widened.filter(|widened| now < widened.until);
        let of_consumers =
            self.arrivals.late_consumers.widened_at(now).map(|(name, widened)| (Some(name), widened));
        of_consumers.chain(of_all.map(|widened| (None, widened)))
    }

    /// The widest tolerance that is in force for `consumer`, or for any consumer if that is `None`.
    pub(crate) fn widest_tolerance(&self, consumer: Option<&Label>, now: ClusterTime) -> Option<Nanos> {
        let applying =
            self.widenings(now).filter(|(name, _)| consumer.is_none() || name.is_none() || *name == consumer);
        applying.map(|(_, widened)| widened.tolerance).max()
    }
}

/// The part of the controller's widening that all enforced limits of the request can allow for.
pub(crate) fn for_request(
    limits: &Limits,
    consumer: &Label,
    demands: &[Demand],
    log_version: LogVersion,
    now: Stamp,
) -> Option<Nanos> {
    let mut by = limits
        .widest_tolerance(Some(consumer), now.cluster)?
        .saturating_sub(limits.effective.dispatch_tolerance);
    for demand in demands.iter().filter(|demand| !limits.effective.limits[demand.limit].shadow) {
        let params = limits.counter_params(demand.limit);
        match &limits.states[demand.limit].counters {
            Counters::Rate(_)
                if matches!(params.kind, LimitKind::TokenBucket(_))
                    && log_version >= LogVersion::BUCKETS_HOLD_TOKENS => {}
            Counters::Rate(counters) => {
                by = by.min(match counters.get(&demand.scope_value) {
                    Some(counter) => counter.widening_max(params, now),
                    None => RateCounter::fresh(params, now).widening_max(params, now),
                });
            }
            // With `counts_after`, other calls can begin to count while this call is on its way.
            Counters::Slots(counters) => {
                let slots = counters.get(&demand.scope_value).zip(params.kind.concurrency());
                if slots.is_some_and(|(slots, limit)| slots.available(limit, now.cluster + by) <= 0) {
                    return None;
                }
            }
        }
    }
    (!by.is_zero()).then_some(by)
}

/// The consumers that have returned a permit as too old to use, with the latest one last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct LateConsumers(#[n(0)] Vec<(Label, Lateness)>);

impl LateConsumers {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, consumer: &Label) -> Lateness {
        self.0.iter().find(|(name, _)| name == consumer).map(|(_, lateness)| *lateness).unwrap_or_default()
    }

    pub fn get_mut(&mut self, consumer: &Label) -> Option<&mut Lateness> {
        self.0.iter_mut().find(|(name, _)| name == consumer).map(|(_, lateness)| lateness)
    }

    /// Stores a consumer as the latest one. A full list drops the earliest.
    pub fn set(&mut self, consumer: &Label, lateness: Lateness) {
        self.0.retain(|(name, _)| name != consumer);
        if self.0.len() >= CONSUMERS_MAX {
            self.0.remove(0);
        }
        self.0.push((consumer.clone(), lateness));
    }

    /// The wider tolerances that are in force.
    pub fn widened_at(&self, now: ClusterTime) -> impl Iterator<Item = (&Label, WidenedTolerance)> {
        self.0.iter().filter_map(move |(name, lateness)| {
            Some((name, lateness.widened.filter(|widened| now < widened.until)?))
        })
    }

    pub fn clear_scores(&mut self) {
        self.0.iter_mut().for_each(|(_, lateness)| lateness.score = 0);
    }

    pub fn end_widenings(&mut self) {
        self.0.iter_mut().for_each(|(_, lateness)| lateness.widened = None);
    }
}
