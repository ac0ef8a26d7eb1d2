//! Chooses which of several resources grants a request: the first in the caller's order that can do so now.

use std::ops::RangeInclusive;

use super::{
    Limiter,
    acquire::{Plan, choose_key, is_sooner},
    request,
};
use crate::{
    model::{Acquire, CommandError, Denial, Stamp, Violation},
    state::Place,
};

impl Limiter {
    /// Plans to grant the request from the first of the resources that can. If none can, returns the denial
    /// that ends first, of several such the first in the caller's order. All resources are checked before any
    /// is decided, so that an invalid alternative is reported at once, not on the day when it is needed.
    pub(super) fn choose(
        &self,
        acquire: &Acquire,
        among: RangeInclusive<u32>,
        now: Stamp,
        plan: &mut Plan,
    ) -> Result<Result<(), Denial>, CommandError> {
        // Nearly all requests have one resource, and no copies of them are made.
        if *among.end() == 0 {
            plan.place = self.check_choice(acquire, 0)?;
            return Ok(choose_key(self.resources.at(plan.place), acquire, now, plan));
        }
        let choice = |at| Ok((at, acquire.choice(at).ok_or_else(no_such_alternative)?));
        let choices = among.map(choice).collect::<Result<Vec<_>, _>>()?;
        let places = choices.iter().map(|(at, acquire)| self.check_choice(acquire, *at));
        let places = places.collect::<Result<Vec<_>, _>>()?;
        let mut soonest: Option<Denial> = None;
        for ((alternative, acquire), place) in choices.iter().zip(places) {
            match choose_key(self.resources.at(place), acquire, now, plan) {
                Ok(()) => {
                    (plan.alternative, plan.place) = (*alternative, place);
                    return Ok(Ok(()));
                }
                Err(denial) if soonest.as_ref().is_none_or(|soonest| is_sooner(&denial, soonest)) => {
                    soonest = Some(Denial { alternative: *alternative, ..denial });
                }
                Err(_) => {}
            }
        }
        // A range of choices is never empty, and each that is not granted leaves a denial.
        soonest.map(Err).ok_or_else(no_such_alternative)
    }

    /// Finds the resource that the request names as its own or as that alternative, and checks that the
    /// request is valid there.
    pub(super) fn check_choice(&self, acquire: &Acquire, alternative: u32) -> Result<Place, CommandError> {
        let missing = || match alternative.checked_sub(1) {
            None => CommandError::ResourceNotFound,
            Some(position) => {
                CommandError::AlternativeNotFound { position, resource: acquire.resource.clone() }
            }
        };
        let place = self.resources.find(&acquire.resource).ok_or_else(missing)?;
        let wrong = |violation: Violation| CommandError::Invalid(violation.of_alternative(alternative));
        // Checked against the limits as defined: what only exceeds a tightened limit fits again later.
        request::check(self.resources.at(place).defined(), acquire).map_err(wrong)?;
        Ok(place)
    }
}

fn no_such_alternative() -> CommandError {
    CommandError::Invalid(Violation::new("alternative", "the request has fewer alternatives"))
}
