//! The health of a resource's vendor: circuit breakers and paces, by key.
//!
//! `Health` asks `obstruction` before it grants a permit, and then calls `record_grant` and
//! `record_outcome` (`outcomes.rs`). For example, after many failures with the key `blue`, its circuit opens
//! and obstructs that key. When the circuit closes, a ramp returns the key gradually to its full rate.
//! `replay/health/conditions.rs` has the methods for old Raft log entries.

pub(super) mod condition;
mod failed_calls;
mod outcomes;
mod retry_budget;
mod throughput;

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use self::{
    condition::{Condition, Obstruction},
    failed_calls::FailedCalls,
    retry_budget::RetryBudget,
    throughput::Throughput,
};
use super::{
    circuit::Circuit,
    rates::{Rates, time_for},
    replay::{failing_actions::FailingActions, load_shedding::LoadShedding},
};
use crate::{
    collections::SmallMap,
    model::{
        CallId, CallOutcome, CircuitChange, CircuitState, CircuitStatus, ClusterTime, Label, LogVersion,
        Nanos, PaceCause, PermitId, Resource, ResourceName, Retries, VendorCondition,
    },
    permits::OpenCalls,
};

/// The health of a resource and its keys. A key without an entry is healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Conditions {
    /// The health of each key. The empty key stands for the whole resource.
    #[n(0)]
    pub(crate) by_key: SmallMap<Label, Condition>,
    /// The most recent permits that were reported as throttled, failed or timed out, at or after their
    /// release. Used to ignore duplicate reports.
    #[n(1)]
    reported_failures: BTreeSet<u64>,
    /// The calls that failed recently, so that a call and its retries count as a single failure.
    #[cbor(n(2), default, skip_if = "FailedCalls::is_empty")]
    pub failed_calls: FailedCalls,
    /// Limits retries to a share of the recent calls.
    #[cbor(n(3), default, skip_if = "RetryBudget::is_unused")]
    retry_budget: RetryBudget,
    /// Detects a vendor that throttles with 503 instead of 429. Only log version 5 uses it.
    #[n(4)]
    pub(crate) load_shedding: Option<LoadShedding>,
    /// Detects an operation or endpoint that fails while others work. Only log version 5 uses it.
    #[cbor(n(5), default, skip_if = "FailingActions::is_empty")]
    pub(crate) failing_actions: FailingActions,
}

/// A grant, as input to the circuit breakers and the reduced rates.
#[derive(Clone, Copy)]
pub(crate) struct GrantedCall {
    pub permit: PermitId,
    pub cost: u64,
    /// `None` if the permit has no lease.
    pub lease_end: Option<ClusterTime>,
}

/// The outcome of a call, as input to the circuit breakers.
#[derive(Clone, Copy)]
pub(crate) struct EndedCall<'a> {
    /// The call's endpoint or operation.
    pub action: &'a Label,
    pub permit: Option<PermitId>,
    pub outcome: CallOutcome,
    /// The time since the call's grant. `None` if its permit is no longer stored, and before log version 7.
    pub took: Option<Nanos>,
    /// An earlier attempt of the same call has already failed.
    pub is_retry: bool,
    /// The vendor rejected the key, so the key must be taken out of rotation.
    pub suspends_key: bool,
    /// The resource's unreleased permits, for counting calls in flight. `None` before log version 6, which
    /// introduced that.
    pub open_calls: Option<OpenCalls<'a>>,
}

/// The key under which `Conditions::by_key` stores the health of the whole resource.
const WHOLE_RESOURCE: &str = "";

/// The capacity of `reported_failures`. When the set is full, a report about a permit older than all its
/// entries is ignored.
const REPORTED_FAILURES_MAX: usize = 256;

impl Conditions {
    /// Checks all circuit breakers and reduced rates that apply to the key. If any blocks a grant now,
    /// returns the obstruction that ends last.
    pub(crate) fn obstruction(
        &self,
        resource: &Resource,
        key: &Label,
        now: ClusterTime,
    ) -> Option<Obstruction> {
        let mut longest: Option<Obstruction> = None;
        for (entry_key, condition) in self.applying_to(key) {
            for obstruction in condition.obstructions(resource, entry_key, now) {
                if longest.as_ref().is_none_or(|longest| longest.opens_in < obstruction.opens_in) {
                    longest = Some(obstruction);
                }
            }
        }
        longest
    }

    /// Records that a permit's call was throttled, failed or timed out. The permit need not be stored any
    /// more. Returns `true` if the report is a duplicate, or is too old to check.
    pub(crate) fn check_duplicate_and_record_failure(&mut self, permit: PermitId) -> bool {
        let is_full = self.reported_failures.len() >= REPORTED_FAILURES_MAX;
        let is_too_late = is_full && self.reported_failures.first().is_some_and(|oldest| permit.0 < *oldest);
        if is_too_late {
            return true;
        }
        let is_duplicate = !self.reported_failures.insert(permit.0);
        if is_duplicate {
            return true;
        }
        if is_full {
            self.reported_failures.pop_first();
        }
        false
    }

    /// Records the outcome of one attempt of a call, and returns whether it was a failed retry.
    ///
    /// `last_granted` is the newest permit so far. If this attempt failed, an attempt with a later permit
    /// counts as its retry.
    pub(crate) fn note_try(
        &mut self,
        call: CallId,
        permit: Option<PermitId>,
        outcome: CallOutcome,
        last_granted: PermitId,
        now: ClusterTime,
    ) -> bool {
        match outcome {
            CallOutcome::Throttled | CallOutcome::ServerError | CallOutcome::Timeout => {
                self.failed_calls.failed(call, permit, last_granted, now)
            }
            CallOutcome::Ok => {
                self.failed_calls.succeeded(call);
                false
            }
            // These outcomes do not show whether the vendor has recovered, so an earlier failure stays on
            // record.
            CallOutcome::ClientError | CallOutcome::NotSent | CallOutcome::Unknown => false,
        }
    }

    /// Decides whether a failed call may be retried. If so, the first report of the failure debits the retry
    /// budget.
    pub(crate) fn allow_retry(&mut self, cost: u64, was_reported: bool, now: ClusterTime) -> Retries {
        let throughput = match self.by_key.get(WHOLE_RESOURCE) {
            Some((_, whole_resource)) => whole_resource.throughput,
            None => Throughput::default(),
        };
        let retries = self.retry_budget.check(cost, throughput, now);
        if retries == Retries::Allowed && !was_reported {
            self.retry_budget.spend(cost, now);
        }
        retries
    }

    /// How long it would take to grant `cost` at the resource's recent rate of grants.
    pub(crate) fn time_to_grant(&self, cost: u64, now: ClusterTime) -> Nanos {
        let rate = self
            .by_key
            .get(WHOLE_RESOURCE)
            .map_or(0, |(_, whole)| whole.throughput.rate_since_traffic_began(now));
        time_for(cost, rate)
    }

    /// Whether the key's own circuit breaker is open or half-open.
    pub(crate) fn is_key_circuit_tripped(&self, resource: &Resource, key: &Label, now: ClusterTime) -> bool {
        let Some((_, condition)) = self.by_key.get(key) else { return false };
        let Some(breaker) = resource.breaker_of(key) else { return false };
        condition.circuit.status(breaker, now).is_some_and(|status| status.state != CircuitState::Closed)
    }

    /// Whether the key or the whole resource has a reduced rate of grants. The result may still be `true`
    /// after the rate has recovered.
    pub(crate) fn is_paced(&self, key: &Label) -> bool {
        self.applying_to(key).any(|(_, condition)| condition.pace.is_some())
    }

    /// Whether refusals have reduced the rate of the key or of the whole resource.
    pub(crate) fn is_backing_off(&self, key: &Label, now: ClusterTime) -> bool {
        self.applying_to(key).any(|(_, condition)| condition.is_backing_off(now))
    }

    /// Whether the outcome of a circuit breaker's probe (test call) for the key, or for the resource as a
    /// whole, is still to be reported.
    pub(crate) fn awaits_probes(&self, key: &Label) -> bool {
        self.applying_to(key).any(|(_, condition)| condition.circuit.awaits_probes())
    }

    /// If the permit is for a circuit breaker's test call, extends that call's deadline after its lease was
    /// renewed.
    pub(crate) fn extend_probe(
        &mut self,
        resource: &Resource,
        key: &Label,
        permit: PermitId,
        granted_at: ClusterTime,
        lease_end: ClusterTime,
        now: ClusterTime,
    ) {
        let whole = Label::default();
        for entry_key in [&whole, key] {
            let Some((condition, breaker)) =
                self.by_key.get_mut(entry_key).zip(resource.breaker_of(entry_key))
            else {
                continue;
            };
            condition.circuit.extend_probe(permit, granted_at, lease_end, breaker, now);
        }
    }

    /// Checks whether `key` or the whole resource is restricted, by a reduced rate or by a circuit breaker
    /// that allows only test calls. Yields `key` if the key is restricted, and the empty label if the whole
    /// resource is.
    pub(crate) fn rationed<'a>(
        &'a self,
        resource: &Resource,
        key: &'a Label,
        now: ClusterTime,
    ) -> impl Iterator<Item = &'a Label> {
        let defines_breaker = resource.circuit_breaker.is_some();
        self.applying_to(key).filter_map(move |(entry_key, condition)| {
            let is_paced = condition.active_pace(now).is_some();
            // Every key has a built-in breaker.
            let has_breaker = defines_breaker || !entry_key.is_empty();
            let is_probing = has_breaker && condition.circuit.is_rationed(now);
            (is_paced || is_probing).then_some(entry_key)
        })
    }

    /// Records that a permit was granted. Closes any circuit breaker that has been half-open for long enough
    /// without a failure, and returns those changes. The rate of grants then rises gradually, starting with
    /// this permit.
    pub(crate) fn record_grant(
        &mut self,
        resource: &Resource,
        key: &Label,
        call: GrantedCall,
        version: LogVersion,
        now: ClusterTime,
    ) -> Vec<CircuitChange> {
        let GrantedCall { permit, cost, lease_end } = call;
        let whole = Label::default();
        let mut changes = Vec::new();
        for entry_key in resource_and_key(&whole, key) {
            let condition = self.condition_mut(entry_key);
            condition.throughput.count(cost, version, now);
            let breaker = resource.breaker_of(entry_key);
            let status_if_just_closed =
                breaker.and_then(|breaker| condition.circuit.record_grant(permit, lease_end, breaker, now));
            condition.pace.take_if(|pace| pace.is_over(now));
            if let Some(circuit) = status_if_just_closed {
                changes.push(condition.handle_circuit_change(resource, entry_key, circuit, version, now));
            }
            let measuring_window = || Rates::of_key(resource, entry_key, version).window;
            condition.record_grant(permit, cost, measuring_window, version, now);
        }
        changes
    }

    /// Removes a call that was never sent from the measured rates, and refunds it to any reduced rates that
    /// it was debited from.
    pub(crate) fn refund_unsent(
        &mut self,
        key: &Label,
        cost: u64,
        granted_at: ClusterTime,
        now: ClusterTime,
    ) {
        for entry_key in resource_and_key(&Label::default(), key) {
            if let Some(condition) = self.by_key.get_mut(entry_key) {
                condition.refund_unsent(cost, granted_at, now);
            }
        }
    }

    /// Schedules the key's return to the full rate after a vendor pause that ends at `until`. If the rate is
    /// already reduced, its recovery is postponed. Otherwise the rate starts low at that time, and rises
    /// gradually.
    pub(crate) fn ramp_up_after_pause(
        &mut self,
        resource: &Resource,
        key: &Label,
        until: ClusterTime,
        version: LogVersion,
        now: ClusterTime,
    ) {
        self.condition_mut(key).ramp_up_after_pause(Rates::of_key(resource, key, version), until, now);
    }

    /// The last permit that was granted before an operator resumed the key, or before an older log version
    /// lowered its rate. Permit 0 if neither has happened.
    pub(crate) fn resumed_after(&self, key: &Label) -> PermitId {
        PermitId(self.by_key.get(key).map_or(0, |(_, condition)| condition.lowered_after))
    }

    /// Resets the circuit breakers and reduced rates of keys that an operator has resumed, and returns the
    /// circuits that close. Later reports about permits up to `last_granted` are ignored.
    pub(crate) fn forget(
        &mut self,
        resource: &ResourceName,
        is_affected: impl Fn(&Label) -> bool,
        last_granted: PermitId,
        now: ClusterTime,
    ) -> Vec<CircuitChange> {
        let mut closed = Vec::new();
        for (key, condition) in self.by_key.iter_mut().filter(|(key, _)| is_affected(key)) {
            if let Some(circuit) = condition.circuit.status_if_closed(now) {
                closed.push(CircuitChange { resource: resource.clone(), key: key.clone(), circuit });
            }
            *condition = Condition {
                circuit: Circuit::closed_after(last_granted),
                throughput: condition.throughput,
                lowered_after: last_granted.0,
                ..Condition::default()
            };
        }
        closed
    }

    /// Drops the state of keys that the new definition no longer has, and resets the circuits if the circuit
    /// breaker's settings changed.
    pub(crate) fn redefine(&mut self, old: &Resource, new: &Resource) {
        self.by_key.retain(|key| key.is_empty() || new.keys.contains(key));
        if old.circuit_breaker != new.circuit_breaker {
            for (_, condition) in self.by_key.iter_mut() {
                condition.circuit = Circuit::default();
            }
            self.failing_actions = FailingActions::default();
        }
    }

    /// The status of each key's circuit breaker and reduced rate. Healthy keys are omitted.
    pub(crate) fn describe(&self, resource: &Resource, now: ClusterTime) -> Vec<VendorCondition> {
        let conditions = self.by_key.iter().map(|(key, condition)| VendorCondition {
            key: key.clone(),
            circuit: resource.breaker_of(key).and_then(|breaker| condition.circuit.status(breaker, now)),
            pace: condition.pace.as_ref().and_then(|pace| pace.status(now)),
        });
        conditions.filter(|condition| condition.circuit.is_some() || condition.pace.is_some()).collect()
    }

    /// Whether no past failure or refusal affects later calls any more. A circuit that has opened matters
    /// until a permit has closed it, because that permit starts a ramp.
    pub(crate) fn are_forgotten(&self, resource: &Resource, now: ClusterTime) -> bool {
        let recovery = resource.feedback.pace_recovery;
        let have_recovered = self.by_key.iter().all(|(_, condition)| {
            // Only a circuit that is still stored as opened has a status to report on closing.
            let is_circuit_reset = condition.circuit.status_if_closed(now).is_none();
            condition.has_recovered(recovery, now) && is_circuit_reset
        });
        have_recovered && self.describe(resource, now).is_empty()
    }

    /// The health records that apply to the key: its own, and that of the whole resource.
    fn applying_to<'a>(&'a self, key: &'a Label) -> impl Iterator<Item = (&'a Label, &'a Condition)> {
        let whole = if key.is_empty() { None } else { self.by_key.get(WHOLE_RESOURCE) };
        whole.into_iter().chain(self.by_key.get(key)).map(|(entry_key, condition)| (entry_key, condition))
    }

    pub(crate) fn condition_mut(&mut self, key: &Label) -> &mut Condition {
        self.by_key.or_default(key)
    }
}

/// Yields the empty label `whole`, which stands for the whole resource, and then `key` unless it is empty
/// too.
fn resource_and_key<'a>(whole: &'a Label, key: &'a Label) -> impl Iterator<Item = &'a Label> {
    let key = if key.is_empty() { None } else { Some(key) };
    std::iter::once(whole).chain(key)
}

impl Condition {
    /// Describes a change of the circuit breaker's state. If it has closed, also starts the gradual return to
    /// the full rate.
    fn handle_circuit_change(
        &mut self,
        resource: &Resource,
        key: &Label,
        circuit: CircuitStatus,
        version: LogVersion,
        now: ClusterTime,
    ) -> CircuitChange {
        if circuit.state == CircuitState::Closed && self.active_pace(now).is_none() {
            // An outage of unknown length counts as the longest possible outage.
            let outage = circuit.open_for.unwrap_or(Nanos::MAX);
            let begins_at = now;
            self.ramp(Rates::of_key(resource, key, version), PaceCause::Outage, outage, begins_at, now);
        }
        CircuitChange { resource: resource.name.clone(), key: key.clone(), circuit }
    }
}
