//! Implements the seeded bug `denial-debits` ([`crate::seeded_bugs`]). Nothing else uses this module.
//!
//! This bug breaks the rule that a
//! denied request debits no limit.

use super::{
    acquire::DebitPlan,
    evaluate::evaluate,
    request::{self, CallLabels, Demands},
};
use crate::{apply::Limiter, model::Acquire, state::Gate};

impl Limiter {
    /// Debits the limits that had room for a request that was denied.
    pub(crate) fn debit_despite_denial(&mut self, acquire: &Acquire) {
        let Some(position) = self.resources.find(&acquire.resource) else { return };
        let state = self.resources.at(position);
        let caller = CallLabels::from_request(acquire, &acquire.key);
        let mut demands = Demands::new();
        request::collect_demands(&state.effective, &caller, acquire.cost, &acquire.amounts, &mut demands);

        // The denial is already known. This call only marks the demands that fit.
        let _ = evaluate(state, &mut demands, None, Gate::Open, self.now);
        // Debit only rate limits, and take no concurrency slots.
        let limits = &state.effective.limits;
        demands.retain(|demand| demand.fits && limits[demand.limit].kind.concurrency().is_none());

        // The client receives the denial, whatever the result of this grant is.
        let without_request_id = Acquire { request_id: None, ..acquire.clone() };
        let _ = self.grant(
            &without_request_id,
            &mut DebitPlan { alternative: 0, position, key: acquire.key.clone(), demands },
        );
    }
}
