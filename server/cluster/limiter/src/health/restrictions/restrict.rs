//! Applies and lists restrictions: temporary pauses, reduced rates and reduced concurrency for a group of
//! calls.
//!
//! The controller, which runs on the Raft leader, infers restrictions from failed calls and writes them to
//! the log as `Restrict` commands. The limiter only enforces them.

use crate::{
    Limiter,
    limits::{CallLabels, Lateness, RestrictedCounter, WidenedTolerance, enforced_limit_index, request},
    model::{
        Acquire, CallScope, ClusterTime, CommandError, CommandOutcome, CommandResult, Label, Nanos,
        ProbedPause, ResourceName, Restrict, Restriction, Stamp,
    },
    permits::candidates,
    resource::ResourceState,
};

impl Limiter {
    /// Stores a restriction, which stays in force until the time `restrict.until`.
    pub(crate) fn restrict(&mut self, restrict: &Restrict) -> CommandResult {
        let Restrict { resource, epoch, calls, restriction, until } = restrict;
        let now = self.now.cluster;
        let state = self.resources.get_mut(resource).ok_or(CommandError::ResourceNotFound)?;
        // The epoch changes whenever an operator redefines or resumes the resource. Reject a restriction that
        // the controller decided on before that.
        if *epoch != state.epoch() {
            return Err(CommandError::StaleGeneration { current: state.generation });
        }
        request::check_key(&state.effective, &calls.key).map_err(CommandError::Invalid)?;
        // Reduced slots are stored with their concurrency limit, and the other kinds with the resource.
        // `OwnWaits` means that a vendor's `Retry-After` delays only the call that received it.
        match restriction {
            Restriction::Slots(reduced) => {
                let counter =
                    RestrictedCounter { calls: calls.clone(), reduced: reduced.clone(), until: *until };
                if let Some(limit_index) = enforced_limit_index(state, &reduced.limit) {
                    state.limits[limit_index].restricted_slots.set(counter, now);
                }
            }
            Restriction::Tolerance(tolerance) => {
                state.widened = Some(WidenedTolerance { tolerance: *tolerance, since: now, until: *until });
                // The delay explains the permits that came back, so they no longer suggest that calls are
                // sent late.
                state.late_calls = 0;
                state.late_consumers.clear_scores();
            }
            Restriction::ConsumerTolerance(tolerance) => {
                let widened = Some(WidenedTolerance { tolerance: *tolerance, since: now, until: *until });
                state.late_consumers.set(&calls.consumer, Lateness { widened, ..Lateness::default() });
            }
            Restriction::Pause(_) | Restriction::Rate(_) | Restriction::OwnWaits => {
                state.restrictions.restrict(calls, restriction, *until, now)
            }
        }
        Ok(CommandOutcome::Restricted)
    }

    /// The restrictions that are in force at a resource, as the commands that would set them.
    pub fn restrictions(&self, name: &ResourceName) -> Vec<Restrict> {
        let Some(state) = self.resources.get(name) else { return Vec::new() };
        let now = self.now.cluster;
        let mut in_force = state.restrictions.in_force(now);
        for counter in state.limits.iter().flat_map(|limit| limit.restricted_slots.in_force(now)) {
            in_force.push((
                counter.calls.clone(),
                Restriction::Slots(counter.reduced.clone()),
                counter.until,
            ));
        }
        for (consumer, widened) in state.late_consumers.widened_at(now) {
            let calls = CallScope { consumer: consumer.clone(), ..CallScope::default() };
            in_force.push((calls, Restriction::ConsumerTolerance(widened.tolerance), widened.until));
        }
        if let Some(widened) = state.widened_at(now) {
            in_force.push((CallScope::default(), Restriction::Tolerance(widened.tolerance), widened.until));
        }
        let mut commands = Vec::new();
        for (calls, restriction, until) in in_force {
            commands.push(Restrict {
                resource: name.clone(),
                epoch: state.epoch(),
                calls,
                restriction,
                until,
            });
        }
        commands
    }

    /// Caps the total wait of a retry whose endpoint is *broken*: it keeps failing while the vendor's other
    /// endpoints work. A longer wait would keep the worker from making calls that can succeed. Returns `None`
    /// if no cap applies.
    pub fn wait_max(&self, stamp: Stamp, acquire: &Acquire) -> Option<Nanos> {
        let state = self.resources.get(&acquire.resource)?;
        let is_first_attempt = acquire.call_id.is_none();
        if is_first_attempt || state.restrictions.is_empty() || !acquire.alternatives.is_empty() {
            return None;
        }
        let now = self.now.max(stamp).cluster;

        // The endpoint must be broken for every key that the request may use.
        for key in candidates(&state.effective, acquire) {
            let call = CallLabels::from_request(acquire, key).scope_with_endpoint();
            let mut pauses = state.restrictions.pauses(&call, now);
            let has_long_been_broken = pauses.any(|pause| {
                pause.is_broken && now.since(pause.began) >= ProbedPause::BROKEN_ENDPOINT_WAIT_MAX
            });
            if !has_long_been_broken {
                return None;
            }
        }
        Some(ProbedPause::BROKEN_ENDPOINT_WAIT_MAX)
    }
}

/// Whether one of the controller's pauses covers the request if it uses `key`.
pub(crate) fn is_paused(state: &ResourceState, acquire: &Acquire, key: &Label, now: ClusterTime) -> bool {
    let call = CallLabels::from_request(acquire, key).scope_with_endpoint();
    state.restrictions.pauses(&call, now).next().is_some()
}
