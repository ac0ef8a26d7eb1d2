//! Whether a vendor may be called, and how fast.
//!
//! Other topics ask [`Health`] whether a call may pass, and report what becomes of it. Only this folder knows
//! the mechanisms:
//!
//! * `availability.rs`: pauses of a key or a resource, and the states of keys.
//! * `conditions/`: for each key, its circuit breaker (`circuit/`) and the ramp after an outage (`pace.rs`).
//! * `restrictions/`: pauses and reduced rates of groups of calls, such as one endpoint.
//!
//! `limits` uses two types of this folder: a [`Pace`] ramps up a limit that the vendor had blocked, and a
//! [`Gate`] is the answer to any such check. Which calls are slowed down after refusals is no rule of this
//! crate: the leader's controller decides that, and writes restrictions to the log.
//!
//! The verbs are by caller: `calls.rs` for permits, `feedback/` for the outcomes of calls, `administer.rs`
//! for operators, `lifecycle.rs` for the catalog, and `status.rs` and `waiting.rs` for queries.

mod administer;
mod availability;
mod calls;
mod circuit;
mod conditions;
mod feedback;
mod gate;
mod lifecycle;
mod pace;
mod rates;
#[path = "../replay/health/mod.rs"]
mod replay;
mod restrictions;
mod status;
#[cfg(test)]
mod tests;
mod waiting;

pub(crate) use self::{administer::OperatorAction, conditions::GrantedCall, gate::Gate, pace::Pace};
use self::{
    availability::Availability, conditions::Conditions, replay::refused_calls::RefusedScopes,
    restrictions::Restrictions,
};
use crate::{collections::LazyDefault, encoding::stored_fields, model::Label};

/// The health of one resource's vendor, and what operators have said about calling it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// Pauses and key states that operators and the vendor have set. They survive a redefinition.
    availability: LazyDefault<Availability>,
    /// Circuit breakers and reduced rates, by key.
    conditions: Conditions,
    /// The groups of calls that wait or are slowed.
    restrictions: LazyDefault<Restrictions>,
    /// Takes the place of `restrictions` before log version 6.
    legacy_refused: LazyDefault<RefusedScopes>,
}

stored_fields!(Health {
    6 => availability;
    11 => conditions;
    17 => legacy_refused unless RefusedScopes::is_default;
    23 => restrictions unless Restrictions::is_default;
});

impl Health {
    /// Loads what the gate reads into the CPU cache.
    pub(crate) fn prefetch(&self) {
        std::hint::black_box(self.conditions.is_paced(&Label::default()));
    }
}
