//! Live usage figures of a resource, for operators and dashboards.

use minicbor::{Decode, Encode};

use super::{BudgetName, Label, LimitName, Nanos, PaceStatus, PermitId, StoredResource};

/// The live figures of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ResourceUsage {
    /// The resource's definition and status.
    #[n(0)]
    pub stored: StoredResource,
    /// The figures of each limit, in the order of the definition.
    #[n(1)]
    pub limits: Vec<LimitFigures>,
    /// The slots that permits currently hold, sorted by limit, counter and slot index. The list has at most
    /// as many entries as the query asked for.
    #[n(2)]
    pub held: Vec<HeldSlot>,
    /// The number of permits that hold no concurrency slot, but are remembered so that their release can
    /// correct their cost.
    #[n(3)]
    pub settleable_permits: u64,
    /// The figures of each budget, in the order of the definition.
    #[cbor(n(4), default)]
    pub budgets: Vec<BudgetFigures>,
    /// The consumers that hold slots or have waiting requests, sorted by name. If the resource has budgets,
    /// also includes consumers whose usage still counts against a limit.
    #[cbor(n(5), default)]
    pub consumers: Vec<ConsumerFigures>,
    /// The number of waiting requests. The limiter cannot see the queue, so the leader fills in this field
    /// and the `waiting` field of each consumer.
    #[cbor(n(6), default)]
    pub waiting: u64,
    /// True if the leader's disk is full, so that it grants no permits. The leader fills in this field.
    #[cbor(n(7), default)]
    pub storage_full: bool,
    /// How far the log's wall time is ahead of the clocks, if that is a lot. The leader fills in this field.
    #[n(8)]
    pub wall_lead: Option<Nanos>,
    /// The template's `max_instances`, if that keeps a request from creating this instance.
    #[n(9)]
    pub reached_max_instances: Option<u32>,
}

/// The live figures of a budget.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BudgetFigures {
    /// The name of the budget.
    #[n(0)]
    pub budget: BudgetName,
    /// Whether the budget's schedule allows its consumers to acquire permits now.
    #[n(1)]
    pub open: bool,
    /// The time until the budget next opens or closes. `None` if it never does.
    #[n(2)]
    pub changes_in: Option<Nanos>,
    /// The budget's usage of each counter, for the limits in which it has a share.
    #[n(3)]
    pub uses: Vec<BudgetUse>,
}

/// A budget's share and usage of one counter of a limit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BudgetUse {
    /// The name of the limit.
    #[n(0)]
    pub limit: LimitName,
    /// The key that the counter belongs to. Empty if the limit counts the whole resource.
    #[n(1)]
    pub scope_value: Label,
    /// The amount that is reserved for the budget.
    #[n(2)]
    pub reserve: u64,
    /// The unused part of the reserve.
    #[n(3)]
    pub reserve_left: u64,
    /// The maximum amount that the budget may use.
    #[n(4)]
    pub ceiling: u64,
    /// The amount that the budget currently uses.
    #[n(5)]
    pub used: u64,
}

/// The figures of one consumer of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ConsumerFigures {
    /// The name of the consumer. May be empty.
    #[n(0)]
    pub consumer: Label,
    /// The budget that the consumer belongs to, if any.
    #[n(1)]
    pub budget: Option<BudgetName>,
    /// The number of the consumer's waiting requests, by priority: low, medium, high.
    #[n(2)]
    pub waiting: [u64; 3],
    /// How long the consumer's oldest waiting request has waited.
    #[n(3)]
    pub oldest_wait: Option<Nanos>,
    /// The consumer's usage of each limit, in the order of the definition. Omits limits that it does not use.
    #[n(4)]
    pub uses: Vec<ConsumerUse>,
}

/// A consumer's usage of one limit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ConsumerUse {
    /// The name of the limit.
    #[n(0)]
    pub limit: LimitName,
    /// The amount in use, summed over all counters of the limit.
    #[n(1)]
    pub used: u64,
}

/// The live figures of a limit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LimitFigures {
    /// The name of the limit.
    #[n(0)]
    pub limit: LimitName,
    /// The limit's counters, sorted by available amount, lowest first.
    #[n(1)]
    pub counters: Vec<CounterFigures>,
    /// The total number of counters that the limit has.
    #[n(2)]
    pub scope_values: u64,
    /// For a limit that counts a dimension, such as LLM tokens: the number of consecutive served calls that
    /// reported no amount for it.
    #[cbor(n(3), default, skip_if = "super::is_zero")]
    pub uncounted_calls: u64,
    /// Set for a shadow limit that has seen a call.
    #[n(4)]
    pub shadow_calls: Option<ShadowCalls>,
    /// How many counters have no room, including those that are not listed.
    #[cbor(n(5), default)]
    pub used_up: u64,
    /// For a concurrency limit: the resource's longest served call of about the last day.
    #[n(6)]
    pub longest_call: Option<Nanos>,
}

/// The calls that a shadow limit has seen since it was last changed or reset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ShadowCalls {
    /// All of them.
    #[n(0)]
    pub all: u64,
    /// Those that the limit would have held back.
    #[n(1)]
    pub excess: u64,
    /// The part of the excess that the limit would have rejected as invalid.
    #[cbor(n(2), default, skip_if = "super::is_zero")]
    pub invalid: u64,
}

/// The live figures of a counter.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CounterFigures {
    /// The key, consumer or subject that the counter belongs to. Empty if the limit counts the whole
    /// resource.
    #[n(0)]
    pub scope_value: Label,
    /// The limit's effective amount: the defined amount, or less if the vendor reported a lower limit.
    #[n(1)]
    pub amount: u64,
    /// The amount in use.
    #[n(2)]
    pub used: u64,
    /// The amount that is available now. Negative if more was debited than the limit allows.
    #[n(3)]
    pub available: i64,
    /// The time until the whole amount is available again, assuming no more requests.
    #[n(4)]
    pub full_in: Nanos,
    /// The part of `used` that the vendor's responses attribute to clients outside Tollgate, in the current
    /// period.
    #[cbor(n(5), default)]
    pub used_by_others: u64,
    /// The remaining time for which the counter grants nothing, because the vendor has blocked this limit.
    #[cbor(n(6), default)]
    pub held_for: Nanos,
    /// The reduced rate at which grants resume after the vendor's block.
    #[n(7)]
    pub pace: Option<PaceStatus>,
    /// For a concurrency limit: the vendor's refusals that caused Tollgate to reduce `amount` below the
    /// configured number of slots.
    #[n(8)]
    pub refusals: Option<super::Refusals>,
    /// For a rate limit without room: the time until it grants one unit.
    #[n(9)]
    pub room_in: Option<Nanos>,
}

/// A concurrency slot that a permit currently holds.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HeldSlot {
    /// The concurrency limit that the slot belongs to.
    #[n(0)]
    pub limit: LimitName,
    /// The key, consumer or subject whose counter has the slot. Empty if the limit counts the whole resource.
    #[n(1)]
    pub scope_value: Label,
    /// The index of the slot within its limit.
    #[n(2)]
    pub index: u32,
    /// A fencing number that increases with every new holder of this slot.
    #[n(3)]
    pub generation: u64,
    /// The permit that holds the slot, or 0 if [`hide_permit`](Self::hide_permit) has cleared it.
    #[n(4)]
    pub permit: PermitId,
    /// The consumer that holds the slot.
    #[n(5)]
    pub consumer: Label,
    /// The subject on whose behalf the slot is held.
    #[n(6)]
    pub subject: Label,
    /// The operation of the call that holds the slot.
    #[n(7)]
    pub operation: Label,
    /// How long the slot has been held.
    #[n(8)]
    pub held_for: Nanos,
    /// The remaining time of the lease. Zero if the lease has expired, but the slot is still kept for the
    /// limit's `grace` and `quarantine` times.
    #[n(9)]
    pub lease_left: Nanos,
    /// The time until the slot is free, if the call was given up: it ended without a response, its worker is
    /// silent, or its lease has expired.
    #[n(10)]
    pub free_in: Option<Nanos>,
    /// The lease has ended without a release.
    #[cbor(n(11), default)]
    pub lease_expired: bool,
}

impl HeldSlot {
    /// Clears the permit's id, generation, subject and operation, for output that other clients may see. The
    /// consumer and the times stay, because the resource's other figures show them too.
    pub fn hide_permit(&mut self) {
        self.permit = PermitId(0);
        self.generation = 0;
        self.subject = Label::default();
        self.operation = Label::default();
    }

    /// Whether [`hide_permit`](Self::hide_permit) has cleared the permit's details.
    pub fn is_hidden(&self) -> bool {
        self.permit == PermitId(0)
    }
}

impl CounterFigures {
    /// Whether the counter is full, or the vendor has blocked it.
    pub fn is_used_up(&self) -> bool {
        self.available <= 0 || !self.held_for.is_zero()
    }
}
