//! Turns grants and releases into events for the statistics of calls and quotas.

use super::{Permit, report::is_refused_or_failed};
use crate::{
    apply::Events,
    call::CallLabels,
    limits::Demand,
    model::{
        Acquire, CallChange, CallEnd, CallOutcome, ClusterTime, GivenUp, Limit, LogVersion, Nanos, PermitId,
        QuotaChange, Release, Resource, Scope,
    },
    resource::ResourceState,
};

/// The cost that the statistics assume if no limit has recorded the cost of a call.
const DEFAULT_COST: u64 = 1;

impl Events {
    /// Counts a granted call. Consecutive grants for the same resource, consumer and endpoint share a change,
    /// so that the statistics look up their names once for a whole batch.
    pub(super) fn record_granted_call(
        &mut self,
        acquire: &Acquire,
        definition: &Resource,
        demands: &[Demand],
        now: ClusterTime,
    ) {
        let cost = granted_cost(definition, demands).cast_signed();
        let endpoint = if acquire.endpoint.is_empty() { &acquire.operation } else { &acquire.endpoint };
        // A retry keeps its own change, because it takes the place of an earlier try.
        if acquire.call_id.is_none()
            && let Some(last @ CallChange { calls: 1.., call_id: None, .. }) = self.calls.last_mut()
            && last.granted_at == now
            && (&last.resource, &last.consumer, &last.endpoint)
                == (&acquire.resource, &acquire.consumer, endpoint)
        {
            last.calls += 1;
            last.cost += cost;
            return;
        }
        self.calls.push(CallChange {
            resource: acquire.resource.clone(),
            consumer: acquire.consumer.clone(),
            endpoint: endpoint.clone(),
            permit: None,
            call_id: acquire.call_id,
            granted_at: now,
            calls: 1,
            cost,
            failure: None,
            result: None,
            given_up: None,
        });
    }

    /// Counts a lease that has ended without a release.
    pub(super) fn record_expired_lease(&mut self, id: PermitId, permit: &Permit) {
        self.calls.push(CallChange {
            resource: permit.resource.clone(),
            consumer: permit.consumer.clone(),
            endpoint: CallLabels::from_permit(permit).endpoint_or_operation().clone(),
            permit: Some(id),
            call_id: permit.call_id,
            granted_at: permit.granted_at,
            calls: 0,
            cost: 0,
            failure: None,
            result: None,
            given_up: Some(GivenUp::LeaseExpired),
        });
    }

    /// Notes the amounts that a grant takes from quotas. Each demand is the amount that the request needs
    /// from one limit.
    pub(super) fn record_quota_usage(
        &mut self,
        acquire: &Acquire,
        definition: &Resource,
        demands: &[Demand],
        now: ClusterTime,
    ) {
        for demand in demands {
            let limit = &definition.limits[demand.limit];
            // In a grant, only a limit that is not enforced can have a demand that does not fit.
            if demand.fits && is_quota(limit) {
                self.quotas.push(QuotaChange {
                    quota: (acquire.resource.clone(), limit.name.clone()),
                    consumer: acquire.consumer.clone(),
                    granted_at: now,
                    amount: demand.amount.cast_signed(),
                });
            }
        }
    }

    /// Subtracts a permit's debits from the quota statistics, before its release corrects them to the actual
    /// cost.
    pub(super) fn subtract_from_quotas(&mut self, state: &ResourceState, permit: &Permit) {
        self.change_quotas(state, permit, -1);
    }

    /// Adds a permit's corrected debits to the quota statistics.
    pub(super) fn add_to_quotas(&mut self, state: &ResourceState, permit: &Permit) {
        self.change_quotas(state, permit, 1);
    }

    fn change_quotas(&mut self, state: &ResourceState, permit: &Permit, sign: i64) {
        for debited in &permit.debits {
            if let Some(position) = state.limits.position(debited.limit)
                && let limit = &state.definition().limits[position]
                && is_quota(limit)
            {
                self.quotas.push(QuotaChange {
                    quota: (permit.resource.clone(), limit.name.clone()),
                    consumer: permit.consumer.clone(),
                    granted_at: permit.granted_at,
                    amount: debited.debit.amount().cast_signed().saturating_mul(sign),
                });
            }
        }
    }
}

/// The cost that a grant debits, read from its first rate limit without a dimension.
fn granted_cost(definition: &Resource, demands: &[Demand]) -> u64 {
    let debits_plain_cost = |demand: &&Demand| {
        let limit = &definition.limits[demand.limit];
        demand.fits && limit.dimension.is_none() && limit.kind.concurrency().is_none()
    };
    demands.iter().find(debits_plain_cost).map_or(DEFAULT_COST, |demand| demand.amount)
}

/// The change to the statistics of vendor calls when a permit is released. The permit's debits must already
/// be corrected.
pub(super) fn released_call(
    state: &ResourceState,
    permit: &Permit,
    cost_at_grant: u64,
    release: &Release,
    log_version: LogVersion,
) -> CallChange {
    let outcome = release.outcome;
    let was_sent = outcome != CallOutcome::NotSent && !returns_unused_permit(release, log_version);
    let actual_cost = if was_sent { debited_cost(state, permit) } else { 0 };
    let cost_change = actual_cost.cast_signed() - cost_at_grant.cast_signed();
    // A failure that was reported before the release is already counted.
    let failure = if is_failure(outcome) && !permit.reported { Some(outcome) } else { None };
    let is_duplicate = is_refused_or_failed(outcome) && permit.reported;
    CallChange {
        resource: permit.resource.clone(),
        consumer: permit.consumer.clone(),
        endpoint: CallLabels::from_permit(permit).endpoint_or_operation().clone(),
        permit: Some(release.permit),
        call_id: release.call_id,
        granted_at: permit.granted_at,
        // The grant has already counted the call, so subtract it again if it was never sent.
        calls: if was_sent { 0 } else { -1 },
        cost: cost_change,
        failure,
        result: if is_duplicate { None } else { CallEnd::of(outcome, release.answer.as_deref()) },
        // The vendor has stopped working on a stream that its caller has closed.
        given_up: (release.unanswered && !release.stream_closed).then_some(GivenUp::Unanswered),
    }
}

/// Whether the release has the outcome `Unknown` and a cost of 0, which means "unused" from log version 5 on.
/// The proxy returns permits in this way, because the limiter can take `NotSent` as a sign that workers are
/// too slow.
fn returns_unused_permit(release: &Release, log_version: LogVersion) -> bool {
    release.outcome == CallOutcome::Unknown
        && release.cost == Some(0)
        && log_version >= LogVersion::HISTORY_OMITS_UNUSED_PERMITS
}

/// The cost that a permit debited, read from its first rate limit without a dimension.
pub(super) fn debited_cost(state: &ResourceState, permit: &Permit) -> u64 {
    for debited in &permit.debits {
        if let Some(index) = state.limits.position(debited.limit)
            && state.definition().limits[index].dimension.is_none()
        {
            return debited.debit.amount();
        }
    }
    DEFAULT_COST
}

/// Whether the call was sent and did not succeed.
pub(super) fn is_failure(outcome: CallOutcome) -> bool {
    match outcome {
        CallOutcome::Throttled
        | CallOutcome::ClientError
        | CallOutcome::ServerError
        | CallOutcome::Timeout => true,
        CallOutcome::Ok | CallOutcome::NotSent | CallOutcome::Unknown => false,
    }
}

/// Whether the limit is a quota: it covers the whole resource, and takes at least a day to refill.
fn is_quota(limit: &Limit) -> bool {
    limit.scope == Scope::Resource
        && limit.kind.full_refill_time().is_some_and(|period| period >= Nanos::from_secs(86_400))
}

#[cfg(test)]
mod tests {
    use crate::{Limiter, model::*};

    #[test]
    fn an_unanswered_call_counts_as_given_up_unless_its_closed_stream_has_stopped_it() {
        for (stream_closed, expected) in [(false, Some(GivenUp::Unanswered)), (true, None)] {
            let name = ResourceName::new("llm").unwrap();
            let slots = LimitKind::Concurrency(Concurrency::new(1, Nanos::from_secs(60)));
            let resource =
                Resource::new(name.clone(), vec![Limit::new(LimitName::new("slots").unwrap(), slots)]);
            let mut limiter = Limiter::new(LogVersion::LATEST);
            limiter.apply(Stamp::default(), &[resource.into(), Acquire::new(name).into()]);

            let release = Release {
                unanswered: true,
                stream_closed,
                ..Release::with_outcome(PermitId(1), CallOutcome::Unknown)
            };
            let events = limiter.apply(Stamp::default(), &[Command::Release(release)]);
            assert_eq!(Vec::from_iter(events.calls.iter().map(|call| call.given_up)), [expected]);
        }
    }
}
