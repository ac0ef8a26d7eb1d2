//! The health of a vendor, for one key, for a resource as a whole, or for some calls: its circuit breaker,
//! and the pace.
//!
//! Rates are in millionths of a cost unit per second. `Rates` holds the inputs for a pace: the resource's
//! feedback rules, and the rate that its limits allow.
//!
//! Before log version 6, the limiter itself lowered the rate after refusals. The fields for that remain, for
//! `replay/health/`. From version 6 on, rates are lowered through `restrictions/` instead.

use minicbor::{Decode, Encode};

use super::throughput::Throughput;
use crate::{
    health::{
        Pace,
        circuit::Circuit,
        rates::{Rates, ramp_duration, share},
        replay::{
            backoff::Backoff,
            load::{NOISY_FOR, RecentCalls},
            pacer::cycle::Pacer,
        },
    },
    model::{ClusterTime, DenialReason, Label, LogVersion, Nanos, PaceCause, PermitId, Resource},
};

/// The health record of one key, resource or group of calls. `Conditions` maps a resource's keys to these
/// records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Condition {
    #[n(0)]
    pub circuit: Circuit,
    #[n(1)]
    pub pace: Option<Pace>,
    #[n(2)]
    pub throughput: Throughput,
    /// When the vendor last refused (throttled) a call.
    #[n(3)]
    pub refused: Option<ClusterTime>,
    /// The last permit that was granted before an operator resumed the key, or before an older log version
    /// lowered the rate. Refusals of permits up to this id are ignored.
    #[n(4)]
    pub lowered_after: u64,
    /// The recent grants and refusals, from which log versions 4 and 5 compute the rate that the vendor
    /// accepts.
    #[cbor(n(5), default, skip_if = "RecentCalls::is_empty")]
    pub load: RecentCalls,
    /// The state of the reaction to refusals under log version 4.
    #[n(6)]
    pub backoff: Option<Box<Backoff>>,
    /// The state of the reaction to refusals under log version 5.
    #[n(7)]
    pub pacer: Option<Box<Pacer>>,
}

/// Why a key cannot be used now, and for how long.
pub(crate) struct Obstruction {
    pub reason: DenialReason,
    pub opens_in: Nanos,
}

impl Condition {
    /// The reasons why no permit can be granted now: an open circuit breaker, a reduced rate, or both.
    pub fn obstructions(
        &self,
        resource: &Resource,
        key: &Label,
        now: ClusterTime,
    ) -> impl Iterator<Item = Obstruction> {
        self.circuit_obstruction(resource, key, now).into_iter().chain(self.pace_obstruction(key, now))
    }

    fn circuit_obstruction(&self, resource: &Resource, key: &Label, now: ClusterTime) -> Option<Obstruction> {
        let breaker = resource.breaker_of(key)?;
        if self.circuit.wait(breaker, now).is_zero() {
            return None;
        }
        let circuit = Box::new(self.circuit.status(breaker, now)?);
        Some(Obstruction {
            opens_in: circuit.left,
            reason: DenialReason::CircuitOpen { key: key.clone(), circuit },
        })
    }

    fn pace_obstruction(&self, key: &Label, now: ClusterTime) -> Option<Obstruction> {
        let pace = self.pace.as_ref()?;
        if pace.wait(now).is_zero() {
            return None;
        }
        let pace = Box::new(pace.status(now)?);
        Some(Obstruction {
            opens_in: pace.next_in,
            reason: DenialReason::Paced { key: key.clone(), pace, calls: None },
        })
    }

    /// Whether past refusals no longer matter: the rate has recovered, and a new refusal would count as the
    /// first.
    pub fn has_recovered(&self, recovery: Nanos, now: ClusterTime) -> bool {
        let quiet_time_needed = recovery.max(NOISY_FOR);
        self.active_pace(now).is_none()
            && self.pacer.as_ref().is_none_or(|pacer| pacer.is_forgotten(now))
            && self.refused.is_none_or(|refused_at| now.since(refused_at) >= quiet_time_needed)
    }

    pub(crate) fn active_pace(&self, now: ClusterTime) -> Option<&Pace> {
        self.pace.as_ref().filter(|pace| !pace.is_over(now))
    }

    /// Whether refusals have reduced the rate.
    pub fn is_backing_off(&self, now: ClusterTime) -> bool {
        self.active_pace(now).is_some_and(|pace| pace.cause() == Some(PaceCause::Refusals))
    }

    /// Counts a grant, and debits it from the reduced rate (the pace), if there is one. The closure `window`
    /// returns [`Rates::window`].
    pub fn record_grant(
        &mut self,
        permit: PermitId,
        cost: u64,
        window: impl FnOnce() -> Nanos,
        version: LogVersion,
        now: ClusterTime,
    ) {
        self.record_legacy_grant(permit, cost, window, version, now);
        if let Some(pace) = &mut self.pace {
            pace.spend(cost, now);
        }
    }

    /// Takes back the grant of a call that was never sent.
    pub fn refund_unsent(&mut self, cost: u64, granted_at: ClusterTime, now: ClusterTime) {
        self.throughput.uncount(cost, granted_at, now);
        self.not_accepted(cost, granted_at);
        if let Some(pace) = &mut self.pace {
            pace.refund(cost, granted_at);
        }
    }

    /// Removes a call that was refused or never sent from the accepted rate.
    pub fn not_accepted(&mut self, cost: u64, granted_at: ClusterTime) {
        self.load.not_accepted(cost, granted_at);
        if let Some(pacer) = &mut self.pacer {
            pacer.not_accepted(cost, granted_at);
        }
    }

    /// Schedules the return to the full rate after a vendor pause that ends at `until`. If the rate is
    /// already reduced, its recovery is postponed. Otherwise the rate starts low at that time, and rises
    /// gradually.
    pub fn ramp_up_after_pause(&mut self, rates: Rates, until: ClusterTime, now: ClusterTime) {
        match self.pace.as_mut().filter(|pace| !pace.is_over(now)) {
            Some(pace) => pace.postpone(until, now),
            None => self.ramp(rates, PaceCause::Pause, until.since(now), until, now),
        }
    }

    /// Schedules a gradual rise to the full rate, from `begins_at` on, after a pause of length `pause`. The
    /// target rate is computed now and not at `begins_at`, because it depends on the recent throughput, which
    /// drops during the pause.
    pub fn ramp(
        &mut self,
        rates: Rates,
        cause: PaceCause,
        pause: Nanos,
        begins_at: ClusterTime,
        now: ClusterTime,
    ) {
        let lasts = ramp_duration(pause, rates.rules, rates.version);
        self.pace = match self.full_rate(rates, now) {
            Some(full) if !lasts.is_zero() => {
                let starting_rate = share(full, rates.rules.ramp_from_percent);
                Some(Pace::rising(begins_at, starting_rate, full, lasts).because(cause))
            }
            _ => None,
        };
    }

    /// The highest sustained rate that the limits allow, or the recent throughput if that is higher. `None`
    /// if neither is known, so that there is no rate to slow down from.
    pub(crate) fn full_rate(&self, rates: Rates, now: ClusterTime) -> Option<u64> {
        // `None` is less than any `Some`, so each `max` ignores an unknown rate.
        let measured = Some(self.throughput.rate(now));
        let highest = rates.by_limits.max(measured).filter(|rate| *rate > 0);
        // A pace itself lowers the throughput, so do not fall below the rate to which it was going to return.
        let target_of_pace = self.active_pace(now).map(Pace::full_rate);
        highest.max(target_of_pace)
    }
}

impl Rates<'_> {
    /// The gradual return to the rate of the limits after a vendor pause that ends at `until`.
    pub fn ramp_after_pause(self, until: ClusterTime, now: ClusterTime) -> Option<Pace> {
        // A blank record has no measured throughput, so only the limits determine the ramp.
        let mut condition = Condition::default();
        condition.ramp_up_after_pause(self, until, now);
        condition.pace
    }
}
