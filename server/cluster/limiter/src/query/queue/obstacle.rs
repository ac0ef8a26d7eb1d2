//! Determines in which wait line a denied request waits, and when to check it again.
//!
//! A request with an empty key accepts any key.
//! A request at a shut gate waits in `WaitLine::Throttled`
//! for a circuit breaker, a reduced rate or the pause of a group of calls, and otherwise in `WaitLine::Gate`.

use crate::{
    call::CallLabels,
    health::Gate,
    limits::budget_of,
    model::{
        Acquire, BudgetCause, BudgetName, CallScope, Denial, DenialReason, ExhaustedLimit, Label, LimitName,
        Nanos, Resource, Scope, Stamp,
    },
    permits::{DebitPlan, choose_key, is_sooner},
    query::{View, WaitLine},
    resource::ResourceState,
};

/// How often a waiting request is checked again if the vendor has refused it on one key and the other keys
/// have no room.
const RECHECK_INTERVAL: Nanos = Nanos::from_millis(100);

/// What blocks a denied request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The wait line that the request joins.
    pub line: WaitLine,
    /// How long until the queue should check the blocked request again. This is the exact time until it can
    /// be granted, if no other command arrives. It may be shorter in cases where a release would not trigger
    /// a check. `None` if only an operator can unblock the request.
    pub frees_in: Option<Nanos>,
}

impl View<'_> {
    /// See [`RequestView::obstacle`](crate::RequestView::obstacle).
    pub(super) fn obstacle(&self, denial: &Denial, acquire: &Acquire) -> Obstacle {
        // Handle a retry that waits for earlier attempts of its call to free their slots. Only retries have a
        // `call_id`.
        if let Some(call) = acquire.call_id
            && denial.reason == DenialReason::CallUnderWay
            && let Some(wait) = self.limiter.retry_waits_for(acquire, self.now.cluster)
        {
            return Obstacle { line: WaitLine::Retry { call }, frees_in: Some(wait) };
        }
        // A request may list alternative resources. Continue with the one that the denial is about.
        let denied_request = acquire.choice(denial.alternative);
        let acquire = denied_request.as_deref().unwrap_or(acquire);
        let mut obstacle = self.basic_obstacle(denial, acquire);
        let is_key_unavailable =
            matches!(&obstacle.line, WaitLine::Gate { budget: None, .. } | WaitLine::Throttled { .. });
        let Some(state) = self.limiter.resources.get(&acquire.resource) else { return obstacle };
        let now = self.now;
        let accepts_any_key = acquire.key.is_empty();
        if is_key_unavailable && accepts_any_key {
            obstacle = self.obstacle_for_any_key(state, acquire, now, obstacle);
        }
        // Give a paused retry its own line, or it would block new calls, which go first to test whether the
        // vendor is back. A retry that waits for a limit of another key stays in that limit's line, to get
        // the capacity that is released there.
        if let Some(call) = acquire.call_id
            && !matches!(obstacle.line, WaitLine::Limit { .. })
            && let DenialReason::Paused { key, .. } = &denial.reason
            && state.health.is_probed(&CallLabels::from_request(acquire, key), now.cluster)
        {
            return Obstacle { line: WaitLine::Retry { call }, ..obstacle };
        }
        if !accepts_any_key {
            return obstacle;
        }
        separate_if_refused_on_a_key(state, acquire, now, obstacle)
    }

    /// Chooses where in the queue a request waits, and for how long, if it accepts any key and was denied
    /// because a key is unavailable.
    ///
    /// All requests that wait for an unavailable key share one wait line, whatever else blocks them. So if
    /// another key is available but has an exhausted limit, the request waits for that limit instead, even if
    /// an unavailable key would be usable sooner. The request is also checked again when the first
    /// unavailable key becomes available.
    fn obstacle_for_any_key(
        &self,
        state: &ResourceState,
        acquire: &Acquire,
        now: Stamp,
        obstacle: Obstacle,
    ) -> Obstacle {
        let Obstacle { mut line, mut frees_in } = obstacle;
        let mut soonest_denial: Option<Denial> = None;
        for key in &state.definition().keys {
            if let Gate::Shut { opens_in, .. } = state.gate(acquire, key, now.cluster) {
                frees_in = frees_in.into_iter().chain(opens_in).min();
                continue;
            }
            // This key is available. Find the limit that denies it, and keep the line with the shortest wait.
            let request_for_key = Acquire { key: key.clone(), ..acquire.clone() };
            if let Err(denial) =
                choose_key(state, &request_for_key, self.limiter.log_version, now, &mut DebitPlan::default())
                && soonest_denial.as_ref().is_none_or(|soonest_denial| is_sooner(&denial, soonest_denial))
            {
                line = self.basic_obstacle(&denial, acquire).line;
                soonest_denial = Some(denial);
            }
        }
        Obstacle { line, frees_in }
    }

    /// Maps the reason of a denial to a wait line. `obstacle` refines the result for retries and for requests
    /// that accept any key.
    fn basic_obstacle(&self, denial: &Denial, acquire: &Acquire) -> Obstacle {
        if denial.reason == DenialReason::CallUnderWay
            && let Some(key) = self.limiter.team_coalesce_key(acquire)
        {
            return Obstacle { line: WaitLine::Call { key }, frees_in: denial.retry_after };
        }
        let requested_key = acquire.key.clone();
        // Find the details of the limit that caused the denial. If it is listed several times, take the entry
        // with the longest wait.
        let denying_limit = denial.limit.as_ref().and_then(|limit| {
            let exhausted = denial.exhausted.iter().filter(|exhausted| exhausted.limit == *limit);
            exhausted.max_by_key(|exhausted| exhausted.retry_after)
        });

        match (&denial.reason, denying_limit) {
            // Only a group of calls is paused, such as one operation.
            (DenialReason::Paused { key: blocked_key, pause, calls: Some(calls) }, _) => Obstacle {
                line: throttled_line(blocked_key, Some(calls), requested_key),
                frees_in: pause.left,
            },
            // The whole key or resource is paused.
            (DenialReason::Paused { pause, .. }, _) => {
                Obstacle { line: WaitLine::Gate { key: requested_key, budget: None }, frees_in: pause.left }
            }
            (DenialReason::CircuitOpen { key: blocked_key, circuit }, _) => Obstacle {
                line: throttled_line(blocked_key, None, requested_key),
                frees_in: Some(circuit.left),
            },
            // The rate of grants is reduced, and no limit is exhausted.
            (DenialReason::Paced { key: blocked_key, pace, calls }, None) => Obstacle {
                line: throttled_line(blocked_key, calls.as_deref(), requested_key),
                frees_in: Some(pace.next_in),
            },
            (DenialReason::BudgetExhausted { budget }, Some(exhausted)) => match exhausted.budget {
                // The consumer's budget is outside its scheduled hours.
                Some(BudgetCause::Schedule) => Obstacle {
                    line: WaitLine::Gate { key: requested_key, budget: budget.clone() },
                    frees_in: denial.retry_after,
                },
                // The budget has used its maximum share of the limit.
                Some(BudgetCause::Ceiling) => self.limit_obstacle(acquire, exhausted, budget.clone()),
                // The rest of the limit is reserved for other budgets, or nothing is left.
                Some(BudgetCause::Reserve) | None => self.limit_or_share_obstacle(acquire, exhausted),
            },
            (_, Some(exhausted)) => self.limit_or_share_obstacle(acquire, exhausted),
            (_, None) => Obstacle {
                line: WaitLine::Gate { key: requested_key, budget: None },
                frees_in: denial.retry_after,
            },
        }
    }

    /// Chooses whether a request waits with all others that the limit blocks (the shared wait line), or only
    /// with those of its budget. If the budget reserves a part of the limit, the request waits in the
    /// budget's line, because requests ahead of it in the shared line would keep it from using that reserve.
    fn limit_or_share_obstacle(&self, acquire: &Acquire, exhausted: &ExhaustedLimit) -> Obstacle {
        let resource = self.limiter.definition(&acquire.resource);
        let budget = resource.and_then(|resource| budget_of(resource, &acquire.consumer));
        let budget_with_reserve = budget.filter(|budget| {
            let mut shares = budget.shares.iter();
            shares.any(|share| share.limit == exhausted.limit && share.reserve_percent > 0)
        });
        self.limit_obstacle(acquire, exhausted, budget_with_reserve.map(|budget| budget.name.clone()))
    }

    /// Makes the request wait for the exhausted counter, or for `budget`'s share of it. For a per-key limit,
    /// all requests that accept any key share one line, which has an empty scope value.
    fn limit_obstacle(
        &self,
        acquire: &Acquire,
        exhausted: &ExhaustedLimit,
        budget: Option<BudgetName>,
    ) -> Obstacle {
        let resource = self.limiter.definition(&acquire.resource);
        let is_by_key = resource.is_some_and(|resource| counts_by_key(resource, &exhausted.limit));
        let any_key = is_by_key && acquire.key.is_empty();
        let scope_value = if any_key { Label::default() } else { exhausted.scope_value.clone() };
        let line = WaitLine::Limit { limit: exhausted.limit.clone(), scope_value, budget };
        Obstacle { line, frees_in: Some(exhausted.retry_after) }
    }
}

/// The wait line for a group of `calls`, or for all calls if that is `None`. An empty `blocked_key` means
/// that the whole resource is affected, so the requests for all keys share one line.
fn throttled_line(blocked_key: &Label, calls: Option<&CallScope>, requested_key: Label) -> WaitLine {
    let key = if blocked_key.is_empty() { Label::default() } else { requested_key };
    let calls = match calls {
        Some(calls) => CallScope { key, ..calls.clone() },
        None => CallScope::of_key(key),
    };
    WaitLine::Throttled { calls }
}

/// Moves a request that accepts any key to a separate wait line if the vendor has refused its kind of call on
/// one of the keys. For example, if searches are refused on key A, a search that waits for key B must not
/// block other calls that could use key A.
fn separate_if_refused_on_a_key(
    state: &ResourceState,
    acquire: &Acquire,
    now: Stamp,
    obstacle: Obstacle,
) -> Obstacle {
    let WaitLine::Limit { limit, .. } = &obstacle.line else { return obstacle };
    if !counts_by_key(state.definition(), limit) {
        return obstacle;
    }
    let is_retry = acquire.call_id.is_some();
    for key in &state.definition().keys {
        if let Some(calls) =
            state.health.blocking_group(&CallLabels::from_request(acquire, key), is_retry, now.cluster)
        {
            let line = WaitLine::Throttled { calls: CallScope { key: Label::default(), ..calls } };
            let frees_in = obstacle.frees_in.map_or(RECHECK_INTERVAL, |wait| wait.min(RECHECK_INTERVAL));
            return Obstacle { line, frees_in: Some(frees_in) };
        }
    }
    obstacle
}

fn counts_by_key(resource: &Resource, name: &LimitName) -> bool {
    resource.limits.iter().any(|limit| limit.name == *name && limit.scope == Scope::Key)
}
