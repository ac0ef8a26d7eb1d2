//! Applies a grant: debits every limit that has room, and stores the permit if its cost can be corrected or its lease renewed
//! later.
//!
//! A *demand* is the amount that the request needs from one limit. This file checks the cluster's bounds and builds the grant,
//! and `grant/debit.rs` changes the counters.
//!
//! `seeded_bug!` marks a deliberate bug that a test can switch on, to prove that the tests detect it. It is false otherwise.

mod debit;

use smallvec::SmallVec;

use self::debit::{NewPermit, debit_limits};
use super::{
    acquire::Plan,
    evaluate,
    request::{CallLabels, Demand},
};
use crate::{
    apply::{Limiter, feedback::call_events, monitoring::last_entry::granted_call, operations},
    model::{
        Acquire, COALESCED_LEASE_DEFAULT, ClusterTime, CommandError, CommandOutcome, CommandResult, Grant,
        LimitUsage, LogVersion, Nanos, PermitId, Resource, Scope, Slot, Stamp, TokenId, TokenQuota,
    },
    state::{
        Counters, Fingerprint, GrantedCall, Hold, MAX_LEASED_IN_ALL, MAX_REQUEST_IDS, MAX_SETTLEABLE, Permit,
        Permits, RememberedGrant, ResourceState, counter_params_of,
    },
};

impl Limiter {
    /// Grants the `original` request at the resource and API key that `decide` has chosen in `plan`. Fails without debiting
    /// anything if there are too many counters or leases.
    pub(crate) fn grant(&mut self, original: &Acquire, plan: &mut Plan) -> CommandResult {
        match plan.alternative {
            // The request already describes its main resource, so it need not be copied.
            0 => self.grant_choice(original, original, plan),
            other => {
                let choice = original.choice(other).ok_or(CommandError::ResourceNotFound)?;
                self.grant_choice(original, &choice, plan)
            }
        }
    }

    /// Grants the request at the chosen resource. `original` is the request with all its fallback resources, and `acquire`
    /// is the request as it applies to the chosen resource.
    fn grant_choice(&mut self, original: &Acquire, acquire: &Acquire, plan: &mut Plan) -> CommandResult {
        let now = self.now;
        let demands = &mut plan.demands;

        // Check the bounds on counters and leases before anything is debited.
        self.admit_counters(acquire, demands)?;
        let lease_quota = self.share(acquire.team, MAX_LEASED_IN_ALL as u64);
        let coalesce_key = self.team_coalesce_key(acquire);
        // For speed, call `at_mut` only once: each call checks whether a snapshot shares the resource, to copy it on write.
        let state = self.resources.at_mut(plan.position);
        // A permit needs a lease if it holds a slot, or if identical requests may wait for its result (it is coalesced).
        let is_coalesced = coalesce_key.is_some();
        let leased = is_coalesced || demands.iter().any(|demand| is_enforced_slot(&state.effective, demand));
        if leased {
            check_room_for_lease(&self.permits, acquire.team, lease_quota)?;
        }
        // Note the counters' memory use, so that the cluster-wide total can be adjusted by the difference.
        let memory_before = state.counter_memory();
        if let Err(error) = make_room_for_counters(state, demands, now) {
            // The attempt may have dropped idle counters.
            self.counter_bytes.change(memory_before, state.counter_memory());
            return Err(error);
        }

        // Choose the permit's id and its end.
        self.permits_granted += 1;
        let id = PermitId(self.permits_granted);
        let mut lease = lease_duration(&state.effective, demands, acquire.lease);
        if lease.is_none() && is_coalesced {
            lease = Some(acquire.lease.unwrap_or(COALESCED_LEASE_DEFAULT));
        }
        let mut new_permit = NewPermit::new(id, &state.effective, lease, leased, demands.len(), now.cluster);

        // Debit the limits, and account for the memory of new counters.
        debit_limits(state, &acquire.consumer, demands, &mut new_permit, self.log_version, now);
        let NewPermit { lease_end, ends_at, needs_record, debits, holds, .. } = new_permit;
        // All counters of a resource are charged to the team that last added one.
        if acquire.team.is_some() && state.counter_memory().bytes > memory_before.bytes {
            state.memory_charged_to = acquire.team;
        }
        self.counter_bytes.change(memory_before, state.counter_memory());
        // A resource that was created from a template is removed when idle, so note its use.
        if let Some(instance) = &mut state.instance {
            instance.used_at = now.cluster;
        }

        // Count the grant in the statistics, the circuit breakers and the restrictions.
        self.last_entry.record_quota_usage(acquire, &state.effective, demands, now.cluster);
        self.last_entry.calls.push(granted_call(acquire, &state.effective, demands, now.cluster));
        let cost = operations::cost(&state.effective, acquire);
        let granted = GrantedCall { permit: id, cost, lease_end: leased.then_some(lease_end) };
        let circuit_changes = state.conditions.record_grant(
            &state.effective,
            &plan.key,
            granted,
            self.log_version,
            now.cluster,
        );
        let caller = CallLabels::from_request(acquire, &plan.key);
        charge_restrictions(state, &caller, id, cost, self.log_version, now.cluster);
        if self.log_version >= LogVersion::CONTROLLER_RESTRICTS {
            self.last_entry.call_events.push(call_events::granted(state, &caller, id, cost, now));
        }

        let grant = Grant {
            permit: id,
            key: std::mem::take(&mut plan.key),
            use_within: use_within(&state.effective, demands, self.log_version),
            lease: if leased { lease } else { None },
            slots: granted_slots(state, demands, &holds, id),
            usage: usage_after_debit(state, demands, now),
            replayed: false,
            alternative: plan.alternative,
        };

        if needs_record {
            let permit = Permit {
                // Share the definition's copy of the name, so that the request's copy can be freed.
                resource: state.effective.name.clone(),
                granted_at: now.cluster,
                ends_at,
                leased,
                operation: acquire.operation.clone(),
                key: grant.key.clone(),
                consumer: acquire.consumer.clone(),
                subject: acquire.subject.clone(),
                amounts: acquire.amounts.clone(),
                debits,
                holds,
                request_id: acquire.request_id.clone(),
                coalesce_key,
                reported: false,
                team: acquire.team,
                endpoint: acquire.endpoint.clone(),
                chose_key: self.log_version >= LogVersion::REJECTED_KEYS_REST && acquire.key != grant.key,
                call_id: None,
                is_unanswered: false,
                silent_since: None,
            };
            if let Some(key) = &permit.coalesce_key {
                state.coalesced.begin(key.clone(), id, permit.reclaimed_at());
            }
            store_permit(state, &mut self.permits, id, permit);
            self.evict_excess_permits(acquire.team);
        }
        self.note_circuit_changes(circuit_changes);
        self.remember_request(original, &grant);
        Ok(CommandOutcome::Granted(grant))
    }

    /// Stores the grant under its request id, if it has one, so that a retry of the request receives the same permit.
    fn remember_request(&mut self, acquire: &Acquire, grant: &Grant) {
        let Some(request_id) = &acquire.request_id else { return };
        let granted = RememberedGrant {
            body: Fingerprint::of(acquire),
            permit: grant.permit,
            granted_at: self.now.cluster,
            key: grant.key.clone(),
            slots: grant.slots.clone(),
            use_within: grant.use_within,
            ended: false,
            replayed: false,
            alternative: grant.alternative,
        };
        let share = self.share(request_id.token(), MAX_REQUEST_IDS as u64);
        self.request_ids.insert(request_id.clone(), granted, share, self.now.cluster);
    }
}

/// Checks that the cluster, and the `quota` of the requesting team, have room for another lease.
fn check_room_for_lease(permits: &Permits, team: Option<TokenId>, quota: u64) -> Result<(), CommandError> {
    if permits.leased_count() >= MAX_LEASED_IN_ALL {
        return Err(CommandError::TooManyLeases { max: MAX_LEASED_IN_ALL as u64 });
    }
    if team.is_some_and(|team| permits.leased_count_of(team) >= quota) {
        return Err(CommandError::TokenQuotaExceeded { of: TokenQuota::Leases, max: quota });
    }
    Ok(())
}

/// Counts a grant against the pauses and reduced rates that apply to its call.
fn charge_restrictions(
    state: &mut ResourceState,
    caller: &CallLabels,
    permit: PermitId,
    cost: u64,
    log_version: LogVersion,
    now: ClusterTime,
) {
    // Before `CONTROLLER_RESTRICTS`, the limiter tracks slowdowns after vendor refusals itself.
    if let Some(refused) = state.legacy_refused.get_mut() {
        let recovery = state.effective.feedback.pace_recovery;
        refused.record_grant(&caller.scope(), permit, cost, recovery, (log_version, now));
    }
    // From that version on, the leader's controller decides them.
    if log_version >= LogVersion::CONTROLLER_RESTRICTS && !state.restrictions.is_empty() {
        state.restrictions.record_grant(&caller.scope_with_endpoint(), cost, now);
    }
}

/// Stores a permit. If the resource then has too many permits without a lease, evicts the oldest of them.
fn store_permit(state: &mut ResourceState, permits: &mut Permits, id: PermitId, permit: Permit) {
    if permit.leased {
        state.leased.insert(id, ());
    } else {
        state.settleable.insert(id, permit.ends_at);
    }
    permits.insert(id, permit);
    if state.settleable.len() > MAX_SETTLEABLE
        && let Some((&oldest, _)) = state.settleable.first()
    {
        state.settleable.remove(&oldest);
        permits.remove(oldest);
    }
}

/// Makes sure that each limit that counts per key, consumer or subject can store a counter for this request. If a shadow limit
/// (counted but not enforced) cannot, the request is granted without being counted there.
fn make_room_for_counters(
    state: &mut ResourceState,
    demands: &mut [Demand],
    now: Stamp,
) -> Result<(), CommandError> {
    let ResourceState { effective: definition, limits, .. } = state;
    for demand in demands.iter_mut().filter(|demand| demand.fits) {
        let limit = &definition.limits[demand.limit];
        let params = counter_params_of(definition, limit);
        let value = &demand.scope_value;
        let max = limit.max_scope_values;
        // The closures tell `make_room_for` which counters it may drop: those that equal a new counter.
        let admitted = match &mut limits[demand.limit].counters {
            _ if limit.scope == Scope::Resource => true,
            Counters::Rate(counters) => {
                counters.make_room_for(value, max, |counter| counter.fresh_in(params, now).is_zero())
            }
            Counters::Slots(counters) => {
                counters.make_room_for(value, max, |slots| slots.fresh_in(now.cluster).is_zero())
            }
        };
        if !admitted && !limit.shadow {
            return Err(CommandError::TooManyScopeValues { limit: limit.name.clone(), max });
        }
        demand.fits = admitted;
    }
    Ok(())
}

/// Whether the demand is for a slot of an enforced concurrency limit. Only such slots are reported to the client.
fn is_enforced_slot(resource: &Resource, demand: &Demand) -> bool {
    let limit = &resource.limits[demand.limit];
    !limit.shadow && limit.kind.concurrency().is_some()
}

/// The duration of a new permit's lease: `requested` if it is set, or else the smallest default among the concurrency limits that
/// apply. Shadow limits (counted but not enforced) are considered only if no enforced concurrency limit applies. The lease is
/// then capped at their maximum.
fn lease_duration(resource: &Resource, demands: &[Demand], requested: Option<Nanos>) -> Option<Nanos> {
    let held = demands.iter().filter(|demand| demand.fits);
    let concurrency = |demand: &Demand| resource.limits[demand.limit].kind.concurrency();
    let enforced = held.clone().filter(|demand| is_enforced_slot(resource, demand)).filter_map(concurrency);
    match enforced.map(|limit| limit.lease_default).min() {
        Some(smallest) => Some(requested.unwrap_or(smallest)),
        None => held
            .filter_map(concurrency)
            .map(|limit| requested.unwrap_or(limit.lease_default).min(limit.lease_max))
            .min(),
    }
}

/// How soon after the grant the call must reach the vendor: the resource's dispatch tolerance. Returns `None`, for no deadline,
/// if no enforced rate limit applies, or if the tolerance is zero, which no call could meet.
fn use_within(resource: &Resource, demands: &[Demand], log_version: LogVersion) -> Option<Nanos> {
    if resource.dispatch_tolerance.is_zero() {
        return None;
    }
    for demand in demands {
        let limit = &resource.limits[demand.limit];
        // In older log versions, only windows set a deadline, and buckets did not.
        let needs_deadline = if log_version >= LogVersion::BUCKETS_EXPECT_LATE_CALLS {
            limit.kind.concurrency().is_none()
        } else {
            limit.kind.is_window()
        };
        if needs_deadline && !limit.shadow {
            return Some(resource.dispatch_tolerance);
        }
    }
    None
}

/// The slots that the grant reports to the client.
fn granted_slots(
    state: &ResourceState,
    demands: &[Demand],
    holds: &[Hold],
    permit: PermitId,
) -> SmallVec<[Slot; 1]> {
    let mut slots = SmallVec::new();
    for demand in demands.iter().filter(|demand| is_enforced_slot(&state.effective, demand)) {
        let id = state.limits[demand.limit].id;
        let Some(hold) = holds.iter().find(|hold| hold.limit == id) else { continue };
        let limit = state.effective.limits[demand.limit].name.clone();
        // The generation must grow with each new holder of the slot, as permit ids do.
        let generation = if crate::seeded_bug!("generation-in-a-byte") { permit.0 & 0xff } else { permit.0 };
        slots.push(Slot { limit, index: hold.index, generation });
    }
    slots
}

/// The usage of each limit after the debit.
fn usage_after_debit(state: &ResourceState, demands: &[Demand], now: Stamp) -> SmallVec<[LimitUsage; 4]> {
    let mut usage = SmallVec::with_capacity(demands.len());
    for demand in demands {
        let limit = &state.effective.limits[demand.limit];
        usage.push(LimitUsage {
            limit: limit.name.clone(),
            amount: state.amount(demand.limit, &demand.scope_value, now.cluster),
            available: evaluate::available(state, demand, now),
            shadow: limit.shadow,
            would_deny: !demand.fits,
        });
    }
    usage
}
