//! Whether a vendor may be called, and how fast: pauses, circuit breakers and restrictions.

mod administer;
mod availability;
pub(crate) mod calls;
mod circuit;
mod conditions;
pub(crate) mod feedback;
mod gate;
mod pace;
mod rates;
#[path = "../replay/health/mod.rs"]
mod replay;
pub(crate) mod restrictions;
mod status;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    availability::Availability,
    conditions::{Conditions, GrantedCall, condition::Obstruction},
    gate::Gate,
    pace::Pace,
    replay::refused_calls::RefusedScopes,
    restrictions::{Restrictions, ScopedCall},
};
