//! Random resources and sequences of events. Names are few and limits are small, so that most requests
//! contend.

use proptest::{collection::vec, option, prelude::*, sample::select};
use tollgate_limiter::*;

/// Something that happens on the leader.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// Requests a permit.
    Acquire { acquire: Box<Acquire>, waited_for: Nanos, max_wait: Nanos },
    /// Releases a permit. `nth_newest` counts back from the newest unreleased permit, which is 0.
    Release { nth_newest: usize, actual_cost: Option<u64>, outcome: CallOutcome },
    /// Returns a permit that never reached its client.
    GiveBack { nth_newest: usize },
    /// Reports the outcome of a permit's vendor call without releasing the permit.
    Report { nth_newest: usize, outcome: CallOutcome },
    /// Reports a vendor response that belongs to no permit.
    VendorResponse { resource: ResourceName, outcome: CallOutcome, retry_after: Option<Nanos> },
    /// Reports that the vendor refused a permit's call, because `limit` is exhausted.
    ReportExhaustedLimit { nth_newest: usize, limit: LimitName, retry_after: Nanos },
    /// Cancels a waiting request.
    Cancel { nth_newest: usize },
    /// Advances the clock by this duration, and runs the queue at each of its wake-ups on the way.
    Advance(Nanos),
    /// Time passes until the queue's next wake-up.
    SleepUntilWake,
    /// Simulates a busy leader: advances the clock by this duration twice without a log entry. After each
    /// step, the queue backdates the grants that became due.
    BusyLeader(Nanos),
    /// Simulates a Raft proposal in flight, so that the queue must not grant for this resource until the next
    /// event.
    ProposalInFlight(ResourceName),
    /// An operator pauses or resumes a resource, or changes the state of a key.
    Operator(Command),
    /// The definition changes: all amounts grow by one.
    RaiseLimits(ResourceName),
}

/// Generates fewer than `length` events. Values are repeated in `select` lists to make them more likely.
pub(super) fn events(length: usize) -> impl Strategy<Value = Vec<Event>> {
    let waited_for = seconds(vec![0, 0, 0, 3, 40]);
    let max_wait = seconds(vec![0, 2, 30, 30, 600]);
    let acquire = (acquire(), waited_for, max_wait).prop_map(|(acquire, waited_for, max_wait)| {
        Event::Acquire { acquire: Box::new(acquire), waited_for, max_wait }
    });
    let release = (0usize..6, option::weighted(0.2, 0u64..4), outcome())
        .prop_map(|(nth_newest, actual_cost, outcome)| Event::Release { nth_newest, actual_cost, outcome });
    let report =
        (0usize..6, outcome()).prop_map(|(nth_newest, outcome)| Event::Report { nth_newest, outcome });
    let vendor_response = (resource_name(), outcome(), option::of(seconds(vec![1, 4]))).prop_map(
        |(resource, outcome, retry_after)| Event::VendorResponse { resource, outcome, retry_after },
    );
    let limit_name = select(vec!["limit-0", "limit-1"]).prop_map(|name| LimitName::new(name).unwrap());
    let exhausted_limit =
        (0usize..6, limit_name, seconds(vec![1, 4])).prop_map(|(nth_newest, limit, retry_after)| {
            Event::ReportExhaustedLimit { nth_newest, limit, retry_after }
        });
    let elapsed =
        prop_oneof![(0u64..3_000).prop_map(Nanos::from_millis), (0u64..60).prop_map(Nanos::from_secs)];

    let event = prop_oneof![
        20 => acquire,
        5 => release,
        1 => (0usize..6).prop_map(|nth_newest| Event::GiveBack { nth_newest }),
        1 => report,
        1 => vendor_response,
        1 => exhausted_limit,
        3 => (0usize..8).prop_map(|nth_newest| Event::Cancel { nth_newest }),
        2 => elapsed.prop_map(Event::Advance),
        2 => (1u64..5_000).prop_map(|millis| Event::BusyLeader(Nanos::from_millis(millis))),
        8 => Just(Event::SleepUntilWake),
        1 => resource_name().prop_map(Event::ProposalInFlight),
        1 => operator_command().prop_map(Event::Operator),
        1 => resource_name().prop_map(Event::RaiseLimits),
    ];
    vec(event, 1..length)
}

/// Two resources, with several limits each, and sometimes budgets.
pub(super) fn any_resources() -> impl Strategy<Value = Vec<Resource>> {
    let limits = || vec(limit(), 1..4);
    let vendor = (option::of(circuit_breaker()), feedback());
    (limits(), limits(), ageing(), any::<bool>(), vendor).prop_map(
        |(acme_limits, zeta_limits, ageing, is_budgeted, (circuit_breaker, feedback))| {
            let budgets = if is_budgeted { reserve_third_for_sync(&acme_limits[0]) } else { vec![] };
            let circuit_breaker = circuit_breaker.map(Box::new);
            let acme = resource("acme", acme_limits, ageing);
            vec![
                Resource { budgets, circuit_breaker, feedback: Box::new(feedback), ..acme },
                resource("zeta", zeta_limits, ageing),
            ]
        },
    )
}

/// A circuit breaker that opens after one or two failures, for a few seconds.
fn circuit_breaker() -> impl Strategy<Value = CircuitBreaker> {
    let scope = select(vec![Scope::Resource, Scope::Key]);
    (scope, 1u32..3, 1u32..3, select(vec![1, 60])).prop_map(
        |(scope, consecutive_failures, probes, probe_timeout_s)| CircuitBreaker {
            scope,
            consecutive_failures,
            open_for: Nanos::from_secs(2),
            max_open_for: Nanos::from_secs(5),
            probes,
            probe_timeout: Nanos::from_secs(probe_timeout_s),
            ..CircuitBreaker::default()
        },
    )
}

fn feedback() -> impl Strategy<Value = FeedbackRules> {
    (select(vec![0, 3]), select(vec![1, 20])).prop_map(|(ramp, recovery)| FeedbackRules {
        ramp: Nanos::from_secs(ramp),
        pace_recovery: Nanos::from_secs(recovery),
        ..FeedbackRules::default()
    })
}

fn outcome() -> impl Strategy<Value = CallOutcome> {
    use CallOutcome::*;
    select(vec![Ok, Ok, Ok, ClientError, ServerError, Timeout, Throttled, NotSent, Unknown])
}

/// One limit of the whole resource, without keys, and consumers of different weights.
pub(super) fn single_limit_resource() -> impl Strategy<Value = Resource> + Clone {
    (kind(), ageing(), 1u32..4).prop_map(|(kind, ageing, weight)| Resource {
        keys: vec![],
        budgets: vec![budget("some", Some("sync"), weight, vec![])],
        ..resource("acme", vec![LimitSpec::new(kind)], ageing)
    })
}

/// Returns budgets that reserve a third of the first limit for the consumer `sync`, and cap all other
/// consumers at two thirds. Returns no budgets if the limit cannot be divided like this.
pub(super) fn reserve_third_for_sync(limit: &LimitSpec) -> Vec<Budget> {
    let LimitSpec { kind, scope, .. } = limit;
    let is_shared = matches!(scope, Scope::Resource | Scope::Key);
    if kind.amount() < 3 || !is_shared || matches!(kind, LimitKind::LeakyBucket(_)) {
        return vec![];
    }
    let share = |reserve_percent, ceiling_percent| {
        vec![BudgetShare { limit: LimitName::new("limit-0").unwrap(), reserve_percent, ceiling_percent }]
    };
    let reserved_third = share(34, 100);
    let at_most_two_thirds = share(0, 67);
    let sync_weight = 2;
    let others_weight = 1;
    vec![
        budget("kept", Some("sync"), sync_weight, reserved_third),
        budget("others", None, others_weight, at_most_two_thirds),
    ]
}

/// A budget for one consumer, or for all consumers without a budget if `consumer` is `None`.
fn budget(name: &str, consumer: Option<&str>, weight: u32, shares: Vec<BudgetShare>) -> Budget {
    Budget {
        name: BudgetName::new(name).unwrap(),
        consumers: consumer.map(label).into_iter().collect(),
        unbudgeted: consumer.is_none(),
        weight,
        shares,
        schedule: None,
    }
}

/// The settings of a limit that the tests vary.
#[derive(Clone, Debug)]
pub(super) struct LimitSpec {
    kind: LimitKind,
    scope: Scope,
    operations: Option<&'static str>,
    /// Whether the limit is only counted, and not enforced.
    shadow: bool,
}

impl LimitSpec {
    /// An enforced limit on all calls of a resource.
    pub fn new(kind: LimitKind) -> LimitSpec {
        LimitSpec { kind, scope: Scope::Resource, operations: None, shadow: false }
    }
}

/// A resource with the API keys `blue` and `green`, whose limits are named `limit-0`, `limit-1` and so on.
pub(super) fn resource(name: &str, limits: Vec<LimitSpec>, ageing: Nanos) -> Resource {
    let limits = (0..).zip(limits).map(|(index, LimitSpec { kind, scope, operations, shadow })| Limit {
        operations: operations.map(|pattern| Label::new(pattern).unwrap()).into_iter().collect(),
        scope,
        max_scope_values: 100,
        shadow,
        ..Limit::new(LimitName::new(&format!("limit-{index}")).unwrap(), kind)
    });
    Resource {
        keys: vec![label("blue"), label("green")],
        queueing: Queueing { max_waiters: 12, max_waiters_per_consumer: 8, ageing },
        ..Resource::new(ResourceName::new(name).unwrap(), limits.collect())
    }
}

fn limit() -> impl Strategy<Value = LimitSpec> {
    let scope = select(vec![Scope::Resource, Scope::Resource, Scope::Key, Scope::Consumer, Scope::Subject]);
    (kind(), scope, select(vec![None, None, Some("search")]), prop::bool::weighted(0.1))
        .prop_map(|(kind, scope, operations, shadow)| LimitSpec { kind, scope, operations, shadow })
}

fn kind() -> impl Strategy<Value = LimitKind> + Clone {
    let token = (4u64..7, 1u64..4).prop_map(|(capacity, refill_amount)| {
        LimitKind::TokenBucket(TokenBucket::new(capacity, refill_amount, Nanos::from_secs(1)))
    });
    let fixed = (4u64..7, select(vec![5, 30])).prop_map(|(amount, period)| {
        LimitKind::FixedWindow(FixedWindow::new(amount, Nanos::from_secs(period), Anchor::Epoch))
    });
    let leaky =
        (4u64..7).prop_map(|amount| LimitKind::LeakyBucket(LeakyBucket::new(amount, Nanos::from_secs(2))));
    let slots = (1u32..4, select(vec![2, 50])).prop_map(|(slots, lease)| {
        LimitKind::Concurrency(Concurrency {
            lease_max: Nanos::from_secs(100),
            grace: Nanos::from_millis(500),
            ..Concurrency::new(slots, Nanos::from_secs(lease))
        })
    });
    prop_oneof![3 => token, 1 => fixed, 1 => leaky, 3 => slots]
}

prop_compose! {
    fn acquire()(
        resource in resource_name(),
        consumer in select(vec!["sync", "export", "web"]),
        subject in select(vec!["jane", "joe"]),
        operation in select(vec!["", "search"]),
        cost in 1u64..5,
        key in select(vec!["", "", "blue", "green"]),
        priority in select(vec![Priority::High, Priority::Medium, Priority::Medium, Priority::Low]),
        request_id in option::weighted(0.1, select(vec!["r1", "r2"])),
        has_alternative in prop::bool::weighted(0.2),
        coalesce_key in option::weighted(0.25, select(vec!["k1", "k2"])),
    ) -> Acquire {
        let other_name = if resource.as_str() == "acme" { "zeta" } else { "acme" };
        let other = Alternative {
            resource: ResourceName::new(other_name).unwrap(),
            operation: label(operation),
            cost: 1,
            amounts: Default::default(),
            key: Label::default(),
            from_route: None, stated_operation: None,
        };
        Acquire {
            operation: label(operation),
            cost,
            consumer: label(consumer),
            subject: label(subject),
            key: label(key),
            priority,
            request_id: request_id.map(|id| RequestId::new(id).unwrap()),
            alternatives: if has_alternative && coalesce_key.is_none() { vec![other] } else { vec![] },
            coalesce_key: coalesce_key.map(|key| CoalesceKey::new(key).unwrap()),
            ..Acquire::new(resource)
        }
    }
}

/// Generates an operator's command: a pause, a resume, or a change of a key's state.
fn operator_command() -> impl Strategy<Value = Command> {
    // An empty key means the whole resource.
    let resource_and_key = || (resource_name(), select(vec!["", "blue"]));
    let pause_duration = option::weighted(0.8, select(vec![500, 20_000]).prop_map(Nanos::from_millis));
    let pause = (resource_and_key(), pause_duration).prop_map(|((resource, key), left)| {
        let pause = Pause { left, reason: Label::default() };
        Command::PauseResource(PauseResource::new(resource, label(key), pause))
    });
    let resume = resource_and_key()
        .prop_map(|(resource, key)| ResumeResource { resource, key: label(key), all_keys: true })
        .prop_map(Command::ResumeResource);
    let state = select(vec![KeyState::Active, KeyState::Active, KeyState::Draining]);
    let key = (resource_name(), state).prop_map(|(resource, state)| {
        Command::SetKeyState(SetKeyState { resource, key: label("blue"), state })
    });
    prop_oneof![2 => pause, 3 => resume, 1 => key]
}

/// The wait after which a request gets a share of the permits regardless of its priority.
fn ageing() -> impl Strategy<Value = Nanos> + Clone {
    seconds(vec![1, 10, 3600])
}

fn seconds(choices: Vec<u64>) -> impl Strategy<Value = Nanos> + Clone {
    select(choices).prop_map(Nanos::from_secs)
}

fn resource_name() -> impl Strategy<Value = ResourceName> {
    select(vec!["acme", "acme", "zeta"]).prop_map(|name| ResourceName::new(name).unwrap())
}

fn label(text: &str) -> Label {
    Label::new(text).unwrap()
}
