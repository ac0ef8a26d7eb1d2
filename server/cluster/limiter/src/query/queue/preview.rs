//! Shows the waiting queue which capacity a request would use, so that it does not overtake requests that
//! wait for that capacity.
//!
//! For example, a search may fit now, but use 1 unit of a daily limit for which a large export is waiting.
//! The preview lists that unit with the daily limit's wait line. The real decision is made by the same code
//! when the request is applied.

use smallvec::SmallVec;

use super::{line::with_any_key, turns};
use crate::{
    call::CallLabels,
    limits::{BudgetContext, Claim, Demand, operations},
    model::{Acquire, CallScope, CommandError, Denial, Label, Nanos, Scope, Stamp},
    permits::{DebitPlan, Decision},
    query::{UrgentTraffic, View, WaitLine},
    resource::ResourceState,
};

/// An amount of capacity that a request would use, such as 5 units of one limit, together with the wait line
/// in which other requests wait for that capacity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passage {
    /// The wait line whose requests compete for this capacity.
    pub line: WaitLine,
    /// The amount debited. At least 1.
    pub amount: u64,
    /// How long until the request fits in the reserve of its consumer's budget. From then on, it can bypass
    /// the requests that wait in `line`. `None` if it will never fit. Also `None` unless `line` is a limit's
    /// wait line for all consumers.
    pub covered_in: Option<Nanos>,
    /// The time until the request's turn at this limit. Zero unless the request [takes
    /// turns](View::takes_turns).
    pub turn_in: Nanos,
}

impl View<'_> {
    /// See [`RequestView::preview`](crate::RequestView::preview).
    pub(super) fn preview(
        &self,
        acquire: &Acquire,
        alternative: u32,
        urgent: UrgentTraffic,
    ) -> Result<Result<Vec<Passage>, Denial>, CommandError> {
        let now = self.now;
        let mut plan = DebitPlan::default();
        match self.limiter.decide(acquire, alternative..=alternative, now, &mut plan)? {
            Decision::Deny(denial) => Ok(Err(denial)),
            Decision::Replay(_) | Decision::Share(_) => Ok(Ok(Vec::new())),
            Decision::Grant => Ok(Ok(self.planned_passages(acquire, alternative, &plan, urgent, now))),
        }
    }

    /// The capacity that a planned grant would use. Reduced rates and circuit breakers' test calls are listed
    /// first, and then limits.
    fn planned_passages(
        &self,
        acquire: &Acquire,
        alternative: u32,
        plan: &DebitPlan,
        urgent: UrgentTraffic,
        now: Stamp,
    ) -> Vec<Passage> {
        let Some(choice) = acquire.choice(alternative) else { return Vec::new() };
        let Some(state) = self.limiter.resources.get(&choice.resource) else { return Vec::new() };
        let cost = operations::cost(state.definition(), &choice);
        let caller = CallLabels::from_request(&choice, &plan.key);
        let throttled = throttled_passages(state, &caller, cost, now);
        throttled
            .chain(limit_passages(
                state,
                &acquire.consumer,
                &plan.demands,
                self.takes_turns(acquire).then_some(urgent),
                now,
            ))
            .collect()
    }
}

/// After refusals or failures, permits may be rationed for the resource, a key or a kind of call. Lists each
/// such restriction that applies to this call, as capacity that the call uses. A restriction of one key is
/// listed twice: for requests that name that key, and for requests that accept any key.
fn throttled_passages(
    state: &ResourceState,
    caller: &CallLabels,
    amount: u64,
    now: Stamp,
) -> impl Iterator<Item = Passage> {
    let groups = state.health.rationed_groups(state.definition(), caller, now.cluster);
    let mut scopes: SmallVec<CallScope, 2> = groups.into_iter().flat_map(with_any_key).collect();
    scopes.sort();
    scopes.dedup();
    scopes.into_iter().map(move |calls| Passage {
        line: WaitLine::Throttled { calls },
        amount,
        covered_in: None,
        turn_in: Nanos::ZERO,
    })
}

/// Lists the amounts that a request uses of each enforced limit, each with the wait line in which other
/// requests wait for that capacity.
///
/// One limit can have several entries. The line for all consumers is listed unless the request fits in its
/// budget's reserve. The budget's own line is listed if the budget has a share of the limit. For a per-key
/// limit, each line is listed twice: for this key, and for any key.
fn limit_passages(
    state: &ResourceState,
    consumer: &Label,
    demands: &[Demand],
    yields_to: Option<UrgentTraffic>,
    now: Stamp,
) -> Vec<Passage> {
    let budget_context = BudgetContext::of(state.definition(), consumer);
    let mut passages = Vec::with_capacity(demands.len());
    for demand in demands {
        let limit = &state.definition().limits[demand.limit];
        if limit.shadow {
            continue;
        }
        let claim = budget_context.as_ref().map(|budgets| Claim::new(budgets, &state.limits, demand));
        let budget = claim.as_ref().and_then(Claim::own_budget);
        let covered_in = claim.as_ref().and_then(|claim| claim.covered_in(now));
        let fits_in_reserve = covered_in == Some(Nanos::ZERO);
        let turn_in = match yields_to {
            Some(urgent) if !fits_in_reserve => turns::turn_in(state, demand, urgent, now),
            _ => Nanos::ZERO,
        };
        // Requests that accept any key wait in the line with the empty label.
        let any_key = (limit.scope == Scope::Key).then(Label::default);
        for scope_value in std::iter::once(&demand.scope_value).chain(&any_key) {
            if budget.is_some() {
                let line = WaitLine::Limit {
                    limit: limit.name.clone(),
                    scope_value: scope_value.clone(),
                    budget: budget.cloned(),
                };
                passages.push(Passage { line, amount: demand.amount, covered_in: None, turn_in });
            }
            if !fits_in_reserve {
                let line = WaitLine::Limit {
                    limit: limit.name.clone(),
                    scope_value: scope_value.clone(),
                    budget: None,
                };
                passages.push(Passage { line, amount: demand.amount, covered_in, turn_in });
            }
        }
    }
    passages
}
