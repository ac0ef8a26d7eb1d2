//! Applies a grant: debits every limit that has room, and stores the permit if its cost can be corrected or
//! its lease renewed later.
//!
//! This file checks the cluster's bounds, and runs the steps in order: `grant/new_permit.rs` decides when the
//! permit ends, `grant/debit.rs` changes the counters, and `grant/reply.rs` builds the client's reply.

use super::{
    DebitPlan,
    new_permit::{NewPermit, needs_lease},
    reply,
};
use crate::{
    Limiter,
    health::{GrantedCall, feedback::call_events},
    limits::{
        CallLabels, Counters, Demand, arrival::widening, counter_params_of, debit_limits, operations, shadow,
        unknown_amounts,
    },
    model::{
        Acquire, CircuitChange, ClusterTime, CommandError, CommandOutcome, CommandResult, Grant, LogVersion,
        PermitId, Scope, Stamp, TokenId, TokenQuota,
    },
    permits::{
        statistics::LastEntry,
        store::{
            MAX_LEASED_IN_ALL, Permits,
            fingerprint::Fingerprint,
            record::Permit,
            request_ids::{MAX_REQUEST_IDS, RememberedGrant},
        },
    },
    resource::{MAX_SETTLEABLE, ResourceState},
};

/// The index of a request's own resource. Its alternatives (fallback resources) follow from 1.
const MAIN_RESOURCE: u32 = 0;

impl Limiter {
    /// Grants the `original` request at the resource and API key that `decide` has chosen in `plan`. Fails
    /// without debiting anything if there are too many counters or leases.
    pub(crate) fn grant(&mut self, original: &Acquire, plan: &mut DebitPlan) -> CommandResult {
        match plan.alternative {
            // The request already describes its main resource, so it need not be copied.
            MAIN_RESOURCE => self.grant_at_resource(original, original, plan),
            other => {
                let at_fallback = original.choice(other).ok_or(CommandError::ResourceNotFound)?;
                self.grant_at_resource(original, &at_fallback, plan)
            }
        }
    }

    /// Grants the request at the chosen resource. `original` is the request with all its fallback resources,
    /// and `acquire` is the request as it applies to the chosen resource.
    fn grant_at_resource(
        &mut self,
        original: &Acquire,
        acquire: &Acquire,
        plan: &mut DebitPlan,
    ) -> CommandResult {
        let now = self.now;
        let log_version = self.log_version;

        // Check the bounds on counters and leases before anything is debited.
        self.admit_counters(acquire, &mut plan.demands)?;
        let lease_quota = self.share(acquire.team, MAX_LEASED_IN_ALL as u64);
        let coalesce_key = self.team_coalesce_key(acquire);
        // For speed, call `at_mut` only once: each call checks whether a snapshot shares the resource, to
        // copy it on write.
        let state = self.resources.at_mut(plan.position);
        let leased = needs_lease(&state.effective, acquire, &plan.demands);
        if leased {
            check_room_for_lease(&self.permits, acquire.team, lease_quota)?;
        }
        let memory_before = state.counter_memory();
        if let Err(error) = make_room_for_counters(state, &mut plan.demands, now) {
            // The attempt may have dropped idle counters.
            self.counter_bytes.change(memory_before, state.counter_memory());
            return Err(error);
        }

        // Debit the limits, and account for the memory of new counters.
        self.permits_granted += 1;
        let id = PermitId(self.permits_granted);
        let mut new_permit =
            NewPermit::new(id, &state.effective, acquire, &plan.demands, leased, log_version, now.cluster);
        new_permit.widened_by =
            widening::for_request(state, &acquire.consumer, &plan.demands, log_version, now);
        debit_limits(
            state,
            &acquire.consumer,
            &plan.demands,
            &mut new_permit,
            log_version,
            self.last_wall_step,
            now,
        );
        // All counters of a resource are charged to the team that last added one.
        if acquire.team.is_some() && state.counter_memory().bytes > memory_before.bytes {
            state.memory_charged_to = acquire.team;
        }
        self.counter_bytes.change(memory_before, state.counter_memory());

        let circuit_changes =
            record_grant(state, acquire, plan, &new_permit, &mut self.last_entry, log_version, now);
        let mut grant = reply::build(state, plan, &new_permit, log_version, now);
        if log_version >= LogVersion::SHADOW_CALLS_ARE_COUNTED {
            shadow::count_call(state, acquire, &mut grant, log_version);
        }
        if log_version >= LogVersion::UNKNOWN_AMOUNTS_WAIT {
            unknown_amounts::note_grant(state, acquire);
        }
        if new_permit.needs_record {
            let permit =
                new_permit.into_record(&state.effective, acquire, &grant.key, coalesce_key, log_version);
            store_permit(state, &mut self.permits, id, permit);
            self.evict_excess_permits(acquire.team);
        }
        self.note_circuit_changes(circuit_changes);
        self.remember_request(original, &grant);
        Ok(CommandOutcome::Granted(grant))
    }

    /// Stores the grant under its request id, if it has one, so that a retry of the request receives the same
    /// permit.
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
        let quota = self.share(request_id.token(), MAX_REQUEST_IDS as u64);
        self.request_ids.insert(request_id.clone(), granted, quota, self.now.cluster);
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

/// Counts a grant in the statistics, the circuit breakers and the restrictions. Returns the circuits that
/// changed state.
fn record_grant(
    state: &mut ResourceState,
    acquire: &Acquire,
    plan: &DebitPlan,
    new_permit: &NewPermit,
    last_entry: &mut LastEntry,
    log_version: LogVersion,
    now: Stamp,
) -> Vec<CircuitChange> {
    // An instance is removed when idle, so note its use.
    if let Some(instance) = &mut state.instance {
        instance.used_at = now.cluster;
    }

    let NewPermit { id, leased, lease_end, .. } = *new_permit;
    last_entry.record_quota_usage(acquire, &state.effective, &plan.demands, now.cluster);
    last_entry.record_granted_call(acquire, &state.effective, &plan.demands, now.cluster);
    let cost = operations::cost(&state.effective, acquire);
    let granted = GrantedCall { permit: id, cost, lease_end: leased.then_some(lease_end) };
    let circuit_changes =
        state.conditions.record_grant(&state.effective, &plan.key, granted, log_version, now.cluster);
    let caller = CallLabels::from_request(acquire, &plan.key);
    charge_restrictions(state, &caller, id, cost, log_version, now.cluster);
    last_entry.call_events.push(call_events::granted(state, &caller, id, cost, now));
    circuit_changes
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

/// Stores a permit, and makes identical requests wait for its call. If the resource then has too many permits
/// without a lease, evicts the oldest of them.
fn store_permit(state: &mut ResourceState, permits: &mut Permits, id: PermitId, permit: Permit) {
    if let Some(key) = &permit.coalesce_key {
        state.coalesced.begin(key.clone(), id, permit.given_up_at());
    }
    if permit.leased {
        state.leased.insert(id, ());
    } else {
        // The permit is kept so that its release can settle (correct) its cost.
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

/// Makes sure that each limit that counts per key, consumer or subject can store a counter for this request.
/// If a shadow limit cannot, the request is granted without being counted there.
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
