//! Queries for the waiting queue: what a request would debit, and what can block it.
//!
//! Nothing here changes the replicated state. The leader's waiting queue (crate `tollgate-queue`) uses these queries to choose
//! which request to propose next. The real decision is made by the same code when the proposal is applied.
//!
//! A request that names no key may use any key, so the counter of one key does not block it. For a per-key limit it waits in a
//! separate wait line (part of the queue), which has an empty `scope_value`.

use smallvec::SmallVec;

use crate::{
    apply::{
        Limiter,
        acquiring::{
            acquire::{Decision, Plan},
            request::{CallLabels, Demand},
        },
        budgets::{BudgetContext, budget_of},
        operations,
    },
    model::{
        Acquire, Budget, BudgetName, CallId, CallScope, CallShapes, CoalesceKey, CommandError, CommandResult,
        Denial, Label, LimitName, LogVersion, Nanos, Queueing, Resource, ResourceName, Scope, Stamp,
    },
    state::ResourceState,
};

/// A wait line: the part of the queue that holds the requests blocked by one cause, such as one limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Line {
    /// Waits for a pause to end, a key to become active, or a budget to open. Requests in this line compete for no capacity, so
    /// they block no other requests.
    Gate {
        /// The key that the request names. Empty if it accepts any key.
        key: Label,
        /// The budget whose scheduled hours the request waits for. `None` if it waits for a pause or a key.
        budget: Option<BudgetName>,
    },
    /// Waits for room in a limit's counter, or in a budget's share of it.
    Limit {
        /// The name of the limit.
        limit: LimitName,
        /// The key, consumer or subject whose counter has no room. Empty for a resource-wide limit, and for a per-key limit if
        /// the request accepts any key.
        scope_value: Label,
        /// The budget whose share the request waits for. `None` if it waits for the limit itself.
        budget: Option<BudgetName>,
    },
    /// Waits for the result of an identical call that another request makes. These requests compete for no capacity.
    Call {
        /// The coalesce key, which is the client's name for the shared call.
        key: CoalesceKey,
    },
    /// Holds a retry until an earlier attempt of its call has ended. If the endpoint is paused, the retry also waits here while
    /// new calls test whether it works again. These requests compete for no capacity.
    Retry {
        /// The id that the tries and the request share.
        call: CallId,
    },
    /// Waits while the vendor is failing or refusing calls: to make a circuit breaker's test call, to get a permit at a reduced
    /// rate, or for the pause of a refused kind of call to end.
    Throttled {
        /// The group of calls that is slowed down or paused. `calls.key` is the key that the request names. It is empty if the
        /// request accepts any key, or if the whole resource is affected.
        calls: CallScope,
    },
}

/// An amount of capacity that a request would use, such as 5 units of one limit, together with the wait line (part of the queue)
/// in which other requests wait for that capacity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passage {
    /// The wait line (part of the queue) whose requests compete for this capacity.
    pub line: Line,
    /// The amount debited. At least 1.
    pub amount: u64,
    /// How long until the request fits in the reserve (guaranteed share) of its consumer's budget. From then on, it can bypass
    /// the requests that wait in `line`. `None` if it will never fit. Also `None` unless `line` is a limit's wait line for all
    /// consumers.
    pub covered_in: Option<Nanos>,
}

/// Identifies everything that can block a request, so that the queue can group requests that are blocked by the same things.
///
/// It consists of the API key that the request names, the counters of its limits, its coalesce key and call id. While the vendor
/// refuses only the calls of some operations, consumers or subjects, it also includes those properties of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockingKey {
    key: Label,
    /// One entry for each limit that applies: the limit's index, and the key, consumer or subject that selects its counter. The
    /// label is empty for a resource-wide limit, and for a per-key limit if the request accepts any key.
    counters: Box<[(u16, Label)]>,
    coalesce_key: Option<CoalesceKey>,
    call_id: Option<CallId>,
    /// The groups of calls that the request belongs to, such as its operation, by the fields that current restrictions use.
    call_groups: Box<[CallScope]>,
}

/// The parts of a resource's state that determine how the queue groups waiting requests. When this value changes, the queue must
/// compute each request's [`BlockingKey`] again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grouping {
    /// The generation (version number) of the resource's definition.
    pub generation: u64,
    /// Which fields identify the groups of calls that the vendor currently refuses, for example "operation" or "key and subject".
    grouping_fields: CallShapes,
}

impl BlockingKey {
    /// Whether the request asks for one specific key of the resource.
    pub fn pins_key(&self) -> bool {
        !self.key.is_empty()
    }

    /// The request's coalesce key, if it has one.
    pub fn coalesce_key(&self) -> Option<&CoalesceKey> {
        self.coalesce_key.as_ref()
    }
}

/// The wait lines (parts of the queue, one per blocking cause) that a release or a feedback report may unblock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Freed {
    /// The resource whose queue has these wait lines.
    pub resource: ResourceName,
    /// The wait lines (parts of the queue) in which a request may now be granted. An entry with `budget: None` also covers the
    /// lines in which individual budgets wait for the same limit or pause.
    pub lines: Vec<Line>,
}

impl Limiter {
    /// Computes what would happen to a request at the time `stamp`, without changing any state. `alternative` selects the
    /// resource: 0 is the request's own.
    ///
    /// Returns either the denial, or the amounts of capacity that a grant would use. That list is empty for a retry of a granted
    /// request, and for a request that gets a cached result.
    ///
    /// # Errors
    ///
    /// Returns the error with which the request would be rejected.
    pub fn preview(
        &self,
        stamp: Stamp,
        acquire: &Acquire,
        alternative: u32,
    ) -> Result<Result<Vec<Passage>, Denial>, CommandError> {
        let now = self.now.max(stamp);
        let mut plan = Plan::default();
        match self.decide(acquire, alternative..=alternative, now, &mut plan)? {
            Decision::Deny(denial) => Ok(Err(denial)),
            Decision::Replay(_) | Decision::Share(_) => Ok(Ok(Vec::new())),
            Decision::Grant => Ok(Ok(self.planned_passages(acquire, alternative, &plan, now))),
        }
    }

    /// The capacity that a planned grant would use. Reduced rates and circuit breakers' test calls are listed first, and then
    /// limits.
    fn planned_passages(&self, acquire: &Acquire, alternative: u32, plan: &Plan, now: Stamp) -> Vec<Passage> {
        let Some(choice) = acquire.choice(alternative) else { return Vec::new() };
        let Some(state) = self.resources.get(&choice.resource) else { return Vec::new() };
        let cost = operations::cost(&state.effective, &choice);
        let caller = CallLabels::from_request(&choice, &plan.key);
        let throttled = throttled_passages(state, &caller, cost, now);
        throttled.chain(limit_passages(state, &acquire.consumer, &plan.demands, now)).collect()
    }

    /// Computes the request's [`BlockingKey`], which identifies everything that can block it. A consumer's requests with the same
    /// blocking key queue behind one another. Returns an empty blocking key if the resource does not exist.
    pub fn blocking_key(&self, acquire: &Acquire, alternative: u32) -> BlockingKey {
        let Some(acquire) = acquire.choice(alternative) else { return BlockingKey::default() };
        let Some(state) = self.resources.get(&acquire.resource) else { return BlockingKey::default() };
        let counters = enforced_counters(&state.effective, &acquire);
        let coalesce_key = self.team_coalesce_key(&acquire);
        let grouping_fields = state.shapes();
        let mut call = CallLabels::from_request(&acquire, &acquire.key).scope_with_endpoint();
        // Log versions before 6 do not group calls by endpoint separately from their operation.
        if self.log_version < LogVersion::CONTROLLER_RESTRICTS {
            call.endpoint = call.labels.operation.clone();
        }
        BlockingKey {
            key: acquire.key.clone(),
            counters,
            coalesce_key,
            call_id: acquire.call_id,
            call_groups: call.groups(grouping_fields).into_boxed_slice(),
        }
    }

    /// Like [`Limiter::refuse`], but takes a request instead of a command. Returns the denial or error if the request would
    /// fail.
    pub fn refusal(&self, stamp: Stamp, acquire: &Acquire) -> Option<CommandResult> {
        self.refuse_acquire(acquire, acquire.choices(), self.now.max(stamp))
    }

    /// The resource's queueing settings, and the state on which each request's [`BlockingKey`] depends.
    pub fn queueing(&self, name: &ResourceName) -> Option<(Queueing, Grouping)> {
        let state = self.resources.get(name)?;
        let grouping = Grouping { generation: state.generation, grouping_fields: state.shapes() };
        Some((state.effective.queueing, grouping))
    }

    /// The consumer's weight in the waiting queue, from 1 to 1,000. A consumer with a greater weight gets a greater share of the
    /// permits.
    pub fn weight(&self, name: &ResourceName, consumer: &Label) -> u32 {
        self.budget(name, consumer).map_or(1, |budget| budget.weight)
    }

    /// The budget of the resource that the consumer belongs to.
    pub fn budget(&self, name: &ResourceName, consumer: &Label) -> Option<&Budget> {
        self.definition(name).and_then(|resource| budget_of(resource, consumer))
    }

    pub(crate) fn definition(&self, name: &ResourceName) -> Option<&Resource> {
        self.resources.get(name).map(|state| &*state.effective)
    }
}

impl ResourceState {
    /// Which fields identify the restricted groups of calls, for example "operation" or "key and subject". Log versions before
    /// 6 store these groups in `refused`, and later versions in `restrictions`.
    fn shapes(&self) -> CallShapes {
        if self.legacy_refused.is_empty() { self.restrictions.shapes() } else { self.legacy_refused.shapes() }
    }
}

/// The counters of enforced limits that the request would use, each as the limit's index and the label that selects the counter.
fn enforced_counters(resource: &Resource, acquire: &Acquire) -> Box<[(u16, Label)]> {
    let cost = operations::cost(resource, acquire);

    let mut counters = Vec::new();
    for (position, limit) in (0..).zip(&resource.limits) {
        let value = match limit.scope {
            Scope::Resource => Label::default(),
            Scope::Key => acquire.key.clone(),
            Scope::Consumer => acquire.consumer.clone(),
            Scope::Subject => acquire.subject.clone(),
        };
        let uses_some = limit.weight(cost, &acquire.amounts) > 0;
        let applies = operations::applies(&limit.operations, &acquire.operation);
        if uses_some && applies && !limit.shadow {
            counters.push((position, value));
        }
    }
    counters.into_boxed_slice()
}

/// After refusals or failures, permits may be rationed for the resource, a key or a kind of call. Lists each such restriction
/// that applies to this call, as capacity that the call uses. A restriction of one key is listed twice: for requests that name
/// that key, and for requests that accept any key.
fn throttled_passages(
    state: &ResourceState,
    caller: &CallLabels,
    amount: u64,
    now: Stamp,
) -> impl Iterator<Item = Passage> {
    let mut scopes = SmallVec::<[CallScope; 2]>::new();
    for key in state.conditions.rationed(&state.effective, caller.key, now.cluster) {
        scopes.extend(with_any_key(CallScope::of_key(key.clone())));
    }
    if !state.legacy_refused.is_empty() {
        let call = caller.scope();
        scopes.extend(state.legacy_refused.rationed(&call, now.cluster).flat_map(with_any_key));
    }
    if !state.restrictions.is_empty() {
        let call = caller.scope_with_endpoint();
        scopes.extend(state.restrictions.paced(&call, now.cluster).flat_map(with_any_key));
    }
    scopes.sort();
    scopes.dedup();
    scopes.into_iter().map(move |calls| Passage { line: Line::Throttled { calls }, amount, covered_in: None })
}

/// Yields `calls` with its key cleared, which stands for any key. If `calls` names a key, also yields `calls` unchanged.
pub(super) fn with_any_key(calls: CallScope) -> impl Iterator<Item = CallScope> {
    let with_named_key = (!calls.key.is_empty()).then(|| calls.clone());
    std::iter::once(CallScope { key: Label::default(), ..calls }).chain(with_named_key)
}

/// Lists the amounts that a request uses of each enforced limit, each with the wait line (part of the queue) in which other
/// requests wait for that capacity.
///
/// One limit can have several entries. The line for all consumers is listed unless the request fits in its budget's reserve
/// (guaranteed share). The budget's own line is listed if the budget has a share of the limit. For a per-key limit, each line is
/// listed twice: for this key, and for any key.
fn limit_passages(state: &ResourceState, consumer: &Label, demands: &[Demand], now: Stamp) -> Vec<Passage> {
    let budget_context = BudgetContext::of(&state.effective, consumer);
    let mut passages = Vec::with_capacity(demands.len());
    for demand in demands {
        let limit = &state.effective.limits[demand.limit];
        if limit.shadow {
            continue;
        }
        // Get the consumer's budget if it has a share of this limit, and the time until the request fits in its reserve.
        let (budget, covered_in) = budget_context.map_or((None, None), |budget_context| {
            budget_context.budget_share_and_reserve_wait(state, demand, now)
        });
        let fits_in_reserve = covered_in == Some(Nanos::ZERO);
        let any_key = (limit.scope == Scope::Key).then(Label::default);
        for scope_value in std::iter::once(&demand.scope_value).chain(&any_key) {
            if budget.is_some() {
                let line = Line::Limit {
                    limit: limit.name.clone(),
                    scope_value: scope_value.clone(),
                    budget: budget.cloned(),
                };
                passages.push(Passage { line, amount: demand.amount, covered_in: None });
            }
            if !fits_in_reserve {
                let line =
                    Line::Limit { limit: limit.name.clone(), scope_value: scope_value.clone(), budget: None };
                passages.push(Passage { line, amount: demand.amount, covered_in });
            }
        }
    }
    passages
}
