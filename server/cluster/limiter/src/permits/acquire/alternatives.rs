//! Chooses which of several resources grants a request: the first in the caller's order that can do so now.
//!
//! The *alternatives* are numbered: 0 is the request's main resource, and its fallback resources begin at 1.
//!
//! For each resource, `choose_key` looks for an API key whose limits have room. The result is a `DebitPlan`:
//! the resource, key and amounts that the grant will debit.

use std::ops::RangeInclusive;

use super::{DebitPlan, choose_key, is_sooner};
use crate::{
    Limiter,
    catalog::ResourcePosition,
    limits::request,
    model::{Acquire, CommandError, Denial, Stamp, Violation},
};

const MAIN_RESOURCE: u32 = 0;

impl Limiter {
    /// Fills `plan` for the first resource in the range `among` that can grant the request, and returns
    /// `Ok(Ok(()))`. If none can, returns `Ok(Err(denial))` with the shortest wait; the caller's order breaks
    /// ties.
    ///
    /// The outer error means that the request is invalid. All alternatives are validated first, so that a
    /// mistake is reported at once and not only when that alternative is needed.
    pub(super) fn choose_resource(
        &self,
        acquire: &Acquire,
        among: RangeInclusive<u32>,
        now: Stamp,
        plan: &mut DebitPlan,
    ) -> Result<Result<(), Denial>, CommandError> {
        // Fast path: almost all requests name a single resource, and need not be copied.
        if *among.end() == MAIN_RESOURCE {
            plan.position = self.check_choice(acquire, MAIN_RESOURCE)?;
            return Ok(choose_key(self.resources.at(plan.position), acquire, self.log_version, now, plan));
        }

        // Build one *choice* per alternative: the request as it applies to that resource.
        let mut choices = Vec::new();
        for alternative in among {
            let choice = acquire.choice(alternative).ok_or_else(no_such_alternative)?;
            choices.push((alternative, choice));
        }
        // Validate each choice, and find the position of its resource in the limiter's table.
        let mut positions = Vec::new();
        for (alternative, choice) in &choices {
            positions.push(self.check_choice(choice, *alternative)?);
        }

        let mut soonest: Option<Denial> = None;
        for ((alternative, choice), position) in choices.iter().zip(positions) {
            match choose_key(self.resources.at(position), choice, self.log_version, now, plan) {
                Ok(()) => {
                    plan.alternative = *alternative;
                    plan.position = position;
                    return Ok(Ok(()));
                }
                Err(denial) if soonest.as_ref().is_none_or(|soonest| is_sooner(&denial, soonest)) => {
                    soonest = Some(Denial { alternative: *alternative, ..denial });
                }
                // An earlier alternative has room at least as soon.
                Err(_) => {}
            }
        }
        // The range `among` is never empty, and each alternative resource that cannot grant yields a denial,
        // so `soonest` is set.
        let denial = soonest.ok_or_else(no_such_alternative)?;
        Ok(Err(denial))
    }

    /// Looks up the request's resource, and validates the request against it. `alternative` is only used in
    /// errors.
    pub(crate) fn check_choice(
        &self,
        acquire: &Acquire,
        alternative: u32,
    ) -> Result<ResourcePosition, CommandError> {
        let Some(position) = self.resources.find(&acquire.resource) else {
            if alternative == MAIN_RESOURCE {
                return Err(CommandError::ResourceNotFound);
            }
            let resource = acquire.resource.clone();
            // The error counts only the fallback resources, from 0.
            return Err(CommandError::AlternativeNotFound { position: alternative - 1, resource });
        };

        // Validate against the limits as defined, not as lowered to the amounts that the vendor reports: a
        // request that exceeds only a lowered limit may fit again later.
        request::check(self.resources.at(position).limits.written_definition(), acquire)
            .map_err(|violation| CommandError::Invalid(violation.of_alternative(alternative)))?;
        Ok(position)
    }
}

fn no_such_alternative() -> CommandError {
    CommandError::Invalid(Violation::new("alternative", "the request has fewer alternatives"))
}
