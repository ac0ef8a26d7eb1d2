//! Applies and lists restrictions: temporary pauses, reduced rates and reduced concurrency for a group of
//! calls.
//!
//! The controller, which runs on the Raft leader, infers restrictions from failed calls and writes them to
//! the log as `Restrict` commands. The limiter only enforces them.

use crate::{
    Limiter,
    health::Health,
    limits::{Limits, WidenedTolerance, request},
    model::{
        CallScope, ClusterTime, CommandError, CommandOutcome, CommandResult, Epoch, Restrict, Restriction,
    },
};

impl Limiter {
    /// Stores a restriction, which stays in force until the time `restrict.until`.
    pub(crate) fn restrict(&mut self, restrict: &Restrict) -> CommandResult {
        let Restrict { resource, epoch, calls, restriction, until } = restrict;
        let now = self.now.cluster;
        let state = self.resources.get_mut(resource).ok_or(CommandError::ResourceNotFound)?;
        // The epoch changes whenever an operator redefines or resumes the resource. Reject a restriction that
        // the controller decided on before that.
        if *epoch != state.health.epoch(&state.limits) {
            return Err(CommandError::StaleGeneration { current: state.limits.generation() });
        }
        request::check_key(state.definition(), &calls.key).map_err(CommandError::Invalid)?;
        // The limits enforce reduced slots and tolerances. `OwnWaits` means that a vendor's `Retry-After`
        // delays only the call that received it.
        match restriction {
            Restriction::Slots(reduced) => state.limits.reduce_slots(calls, reduced, *until, now),
            Restriction::Tolerance(tolerance) => state.limits.widen_tolerance(None, *tolerance, *until, now),
            Restriction::ConsumerTolerance(tolerance) => {
                state.limits.widen_tolerance(Some(&calls.consumer), *tolerance, *until, now)
            }
            Restriction::Pause(_) | Restriction::Rate(_) | Restriction::OwnWaits => {
                state.health.restrictions.restrict(calls, restriction, *until, now)
            }
        }
        Ok(CommandOutcome::Restricted)
    }
}

impl Health {
    /// The restrictions that are in force, as the commands that would set them.
    pub(crate) fn restrictions(&self, limits: &Limits, now: ClusterTime) -> Vec<Restrict> {
        let mut in_force = self.restrictions.in_force(now);
        for counter in limits.states().iter().flat_map(|limit| limit.reduced_slots.in_force(now)) {
            in_force.push((
                counter.calls.clone(),
                Restriction::Slots(counter.reduced.clone()),
                counter.until,
            ));
        }
        for (consumer, WidenedTolerance { tolerance, until, .. }) in limits.widenings(now) {
            let calls = CallScope { consumer: consumer.cloned().unwrap_or_default(), ..CallScope::default() };
            let restriction = match consumer {
                Some(_) => Restriction::ConsumerTolerance(tolerance),
                None => Restriction::Tolerance(tolerance),
            };
            in_force.push((calls, restriction, until));
        }
        let resource = &limits.definition().name;
        let epoch = self.epoch(limits);
        in_force
            .into_iter()
            .map(|(calls, restriction, until)| Restrict {
                resource: resource.clone(),
                epoch,
                calls,
                restriction,
                until,
            })
            .collect()
    }

    /// Identifies the latest edit and resume, so that a restriction which was proposed before either can be
    /// ignored.
    pub(in crate::health) fn epoch(&self, limits: &Limits) -> Epoch {
        Epoch { generation: limits.generation(), resumes: self.restrictions.resumes() }
    }
}
