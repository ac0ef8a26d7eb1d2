//! Why the requests for a resource wait or are denied, and how long its calls take.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use tollgate_limiter::{
    AdvertisedLimit, BudgetName, Denial, DenialReason, JobsInLine, Label, LimitName, Nanos, WaitLine,
};

/// A resource lists at most this many combinations of a consumer and an obstacle.
const BLOCKED_MAX: usize = 16;

/// The leader's observations about one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Delays {
    /// How long granted requests have waited.
    #[n(0)]
    pub waits: Durations,
    /// The times from a grant to its release.
    #[n(1)]
    pub calls: Durations,
    /// The requests that wait or were denied.
    #[n(2)]
    pub blocked: Vec<Blocked>,
    /// The ages of the permits that came back too old to use.
    #[cbor(n(3), default)]
    pub late_permits: Durations,
    /// The limit that the vendor's headers have last stated.
    #[n(4)]
    pub advertised_limit: Option<AdvertisedLimit>,
    /// The consumers of the late permits.
    #[cbor(n(5), default)]
    pub late_consumers: Vec<Label>,
    /// The denied jobs that will come back.
    #[cbor(n(6), default)]
    pub jobs: JobsInLine,
    /// How many requests each limit has refused because of its `max_scope_values`.
    #[cbor(n(7), default)]
    pub refused_scope_values: BTreeMap<LimitName, u64>,
    /// The consumers that a budget keeps denying.
    #[cbor(n(8), default)]
    pub stopped_consumers: Vec<StoppedConsumer>,
    /// The leases that have run out, by consumer.
    #[cbor(n(9), default)]
    pub expired_leases: BTreeMap<Label, ExpiredLeases>,
}

/// The permits of one consumer that were neither renewed nor released in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ExpiredLeases {
    /// Their number.
    #[n(0)]
    pub permits: u64,
    /// How many of their calls are known to have outlasted the lease, as by a late release or renewal.
    #[n(1)]
    pub outlasted: u64,
    /// How many of the leases were far longer than each call that the consumer had recently finished.
    #[cbor(n(2), default)]
    pub far_longer_than_calls: u64,
}

/// A consumer whose requests a budget denies for a long time.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoppedConsumer {
    /// The consumer. May be empty.
    #[n(0)]
    pub consumer: Label,
    /// The limit, which has room for others.
    #[n(1)]
    pub limit: LimitName,
    /// The consumer's budget, or `None` if the cause is another budget's reserve.
    #[n(2)]
    pub at_ceiling_of: Option<BudgetName>,
    /// The denials since the consumer was stopped.
    #[n(3)]
    pub denied: u64,
    /// The time until its next permit.
    #[n(4)]
    pub room_in: Nanos,
}

/// The sum and the maximum of some durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Durations {
    #[n(0)]
    count: u64,
    #[n(1)]
    total: Nanos,
    #[n(2)]
    longest: Nanos,
}

/// The requests of one consumer that one obstacle blocks.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Blocked {
    /// The consumer. May be empty.
    #[n(0)]
    pub consumer: Label,
    /// The obstacle.
    #[n(1)]
    pub by: Blocker,
    /// The requests that wait now.
    #[n(2)]
    pub waiting: u64,
    /// The requests that were denied recently.
    #[n(3)]
    pub denied: u64,
    /// How many requests have gone without a permit since the resource's last grant, because a limit is full.
    #[cbor(n(4), default)]
    pub turned_away: u64,
    /// The limit has room, but the requests yield because of their low priority.
    #[cbor(n(5), default)]
    pub is_yielding: bool,
}

/// The obstacle that blocks a request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Blocker {
    /// A limit has no room, or serves other requests first.
    #[n(0)]
    Limit(#[n(0)] Option<LimitName>),
    /// The consumer's budget (its part of a limit) is closed or used up. If the consumer has no budget, the
    /// limit's remaining capacity is reserved for the budgets of other consumers.
    #[n(1)]
    Budget(#[n(0)] Option<LimitName>, #[n(1)] Option<BudgetName>),
    /// A pause, or a key that is not active.
    #[n(2)]
    Pause,
    /// Tollgate has slowed down or stopped calls after the vendor's refusals or failures.
    #[n(3)]
    Restriction,
    /// An identical call, or an earlier try of the same call.
    #[n(4)]
    OtherCall,
}

impl Delays {
    /// Whether callers have gone without a permit since the last grant, because a limit is full.
    pub fn denies_direct_calls(&self) -> bool {
        self.blocked.iter().any(|blocked| blocked.turned_away > 0)
    }

    /// Adds the wait times, call durations, jobs and expired leases of `other`, but not its blocked requests.
    /// Used to sum up the resources that were created from one template.
    pub fn merge_times(&mut self, other: &Delays) {
        self.waits.merge(other.waits);
        self.calls.merge(other.calls);
        self.jobs = self.jobs.merge(other.jobs);
        self.late_permits.merge(other.late_permits);
        other.late_consumers.iter().for_each(|consumer| self.add_late_consumer(consumer));
        for (consumer, expired) in &other.expired_leases {
            self.add_expired_leases(consumer, *expired);
        }
    }

    /// Adds to the counts of a consumer. A new consumer is dropped if the list is full.
    pub fn add_expired_leases(&mut self, consumer: &Label, more: ExpiredLeases) {
        if self.expired_leases.len() < BLOCKED_MAX || self.expired_leases.contains_key(consumer) {
            let expired = self.expired_leases.entry(consumer.clone()).or_default();
            expired.permits += more.permits;
            expired.outlasted += more.outlasted;
            expired.far_longer_than_calls += more.far_longer_than_calls;
        }
    }

    /// Names a consumer of a late permit, unless the list is full.
    pub fn add_late_consumer(&mut self, consumer: &Label) {
        if self.late_consumers.len() < BLOCKED_MAX && !self.late_consumers.contains(consumer) {
            self.late_consumers.push(consumer.clone());
        }
    }

    /// Adds the observations of an earlier period.
    pub fn merge(&mut self, other: &Delays) {
        self.advertised_limit = self.advertised_limit.or(other.advertised_limit);
        self.merge_times(other);
        for (limit, refused) in &other.refused_scope_values {
            *self.refused_scope_values.entry(limit.clone()).or_default() += refused;
        }
        for blocked in &other.blocked {
            self.add(blocked.clone());
        }
    }

    /// Adds to the counts for the same consumer and obstacle. A new combination is dropped if the list is
    /// full.
    pub fn add(&mut self, new: Blocked) {
        if let Some(known) = self.blocked.iter_mut().find(|known| {
            known.consumer == new.consumer && known.by == new.by && known.is_yielding == new.is_yielding
        }) {
            known.waiting += new.waiting;
            known.denied += new.denied;
            known.turned_away += new.turned_away;
        } else if self.blocked.len() < BLOCKED_MAX {
            self.blocked.push(new);
        }
    }
}

impl Durations {
    /// Adds one duration.
    pub fn add(&mut self, duration: Nanos) {
        self.merge(Durations { count: 1, total: duration, longest: duration });
    }

    /// The number of durations.
    pub fn count(self) -> u64 {
        self.count
    }

    /// The mean, if there is any duration.
    pub fn mean(self) -> Option<Nanos> {
        self.total.0.checked_div(self.count).map(Nanos)
    }

    /// The maximum, if there is any duration.
    pub fn longest(self) -> Option<Nanos> {
        (self.count > 0).then_some(self.longest)
    }

    fn merge(&mut self, other: Durations) {
        self.count += other.count;
        self.total = Nanos(self.total.0.saturating_add(other.total.0));
        self.longest = self.longest.max(other.longest);
    }
}

/// A waiting request stands in the `WaitLine` of its obstacle.
impl From<&WaitLine> for Blocker {
    fn from(line: &WaitLine) -> Blocker {
        match line {
            WaitLine::Limit { limit, budget: None, .. } => Blocker::Limit(Some(limit.clone())),
            WaitLine::Limit { limit, budget, .. } => Blocker::Budget(Some(limit.clone()), budget.clone()),
            // A gate is a pause or an inactive key. With a budget, it is that budget's opening hours.
            WaitLine::Gate { budget: None, .. } => Blocker::Pause,
            WaitLine::Gate { budget, .. } => Blocker::Budget(None, budget.clone()),
            WaitLine::Throttled { .. } => Blocker::Restriction,
            WaitLine::Call { .. } | WaitLine::Retry { .. } => Blocker::OtherCall,
        }
    }
}

impl From<&Denial> for Blocker {
    fn from(denial: &Denial) -> Blocker {
        match &denial.reason {
            DenialReason::LimitExhausted | DenialReason::OthersWait => Blocker::Limit(denial.limit.clone()),
            DenialReason::BudgetExhausted { budget } => Blocker::Budget(denial.limit.clone(), budget.clone()),
            // `calls` is set if the pause covers only some calls, such as those that the vendor refuses.
            DenialReason::Paused { calls: None, .. } | DenialReason::KeyUnavailable => Blocker::Pause,
            DenialReason::Paused { .. } | DenialReason::CircuitOpen { .. } | DenialReason::Paced { .. } => {
                Blocker::Restriction
            }
            DenialReason::CallUnderWay => Blocker::OtherCall,
        }
    }
}
