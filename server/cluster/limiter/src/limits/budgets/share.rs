//! The counters that track how much of a limit each budget and each consumer uses. They are kept in addition
//! to the limit's own counters.
//!
//! A budget's reserve and its ceiling are both counted like smaller copies of the limit: a ceiling
//! of 25 % on 100 calls a minute is a limit of 25 calls a minute.

use std::sync::LazyLock;

use minicbor::{Decode, Encode};

use crate::{
    collections::StaticDefault,
    counter::{CounterParams, Debit, RateCounter, ReserveDebit, Slots},
    limits::{Counters, Scoped},
    model::{
        Budget, BudgetName, BudgetShare, ClusterTime, Label, Limit, LimitKind, LogVersion, Nanos, PermitId,
        Scope, Stamp,
    },
};

/// The maximum number of consumers whose use of a limit is counted by name. Further consumers are counted
/// together, without a name. The public API shows the same number of consumers.
pub(crate) const MAX_CONSUMERS: u32 = 1_000;

/// One budget's share of one limit, with its counters.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Share {
    #[n(0)]
    pub id: ShareId,
    #[n(1)]
    pub budget: BudgetName,
    /// The limit's parameters, scaled to the budget's reserve. `None` if the budget has no reserve.
    #[n(2)]
    pub reserve: Option<LimitKind>,
    /// How much of its guaranteed share (its reserve) the budget has used, for each counter of the limit.
    /// Empty for a concurrency limit, where the number of held slots gives that information.
    #[n(3)]
    pub reserve_used: Scoped<RateCounter>,
    /// The limit's parameters, scaled to the budget's ceiling.
    #[n(4)]
    pub ceiling: LimitKind,
    /// The budget's total use of the limit, for each of the limit's counters.
    #[n(5)]
    pub used: Counters,
}

/// Identifies a budget's share within its resource. Like a [`crate::limits::LimitId`], it is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct ShareId(#[n(0)] pub u64);

/// Tracks how much of a limit each consumer uses. The first label of the map key selects one of the limit's
/// counters, such as that of one vendor key. The second label is the consumer.
pub(crate) type ByConsumer = Scoped<RateCounter, (Label, Label)>;

impl StaticDefault for ByConsumer {
    fn static_default() -> &'static ByConsumer {
        static DEFAULT: LazyLock<ByConsumer> = LazyLock::new(ByConsumer::default);
        &DEFAULT
    }
}

/// Records what a permit debited from the per-budget and per-consumer counters of one limit, so that a
/// release can refund or correct the debits.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct BudgetDebit {
    /// What the permit debited from the counters of its consumer's budget. `None` if the consumer has no
    /// budget.
    #[n(0)]
    pub share: Option<ShareDebit>,
    /// The consumer whose use was debited.
    #[n(1)]
    pub consumer: Label,
    /// The debit of the counter that tracks this consumer's use.
    #[n(2)]
    pub by_consumer: Option<Debit>,
}

/// Records what a permit debited from its budget's counters, so that a release can refund or correct the
/// debit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ShareDebit {
    #[n(0)]
    pub share: ShareId,
    /// The debit that counts against the budget's ceiling.
    #[n(1)]
    pub used: Debit,
    /// The part of it that the budget's reserve covered.
    #[n(2)]
    pub covered: Option<ReserveDebit>,
}

/// Identifies the slot that a permit holds in its budget's share of a concurrency limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ShareSlot {
    #[n(0)]
    pub share: ShareId,
    /// The slot's index among the share's slots.
    #[n(1)]
    pub index: u32,
}

impl Share {
    /// Creates a budget's share of a limit, with no use counted.
    pub(crate) fn fresh(
        id: ShareId,
        budget: &Budget,
        share: &BudgetShare,
        divided: &DividedLimit,
        now: Stamp,
    ) -> Share {
        let (reserve, ceiling) = divided.reserve_and_ceiling(share);
        let (reserve_used, used) = if divided.limit.kind.concurrency().is_some() {
            let is_resource_wide = divided.limit.scope == Scope::Resource;
            (Scoped::default(), Counters::Slots(Scoped::from_counter(is_resource_wide.then(Slots::default))))
        } else {
            (
                divided.fresh_reserve_counters(reserve.as_ref(), now),
                Counters::Rate(divided.fresh_counters(&ceiling, now)),
            )
        };
        Share { id, budget: budget.name.clone(), reserve, reserve_used, ceiling, used }
    }

    /// Returns this share adapted to a changed limit or budget, with its use carried over.
    pub(crate) fn carry_over(
        &self,
        share: &BudgetShare,
        from: &DividedLimit,
        to: &DividedLimit,
        version: LogVersion,
        now: Stamp,
    ) -> Share {
        let (reserve, ceiling) = to.reserve_and_ceiling(share);
        let is_rate_limit = ceiling.concurrency().is_none();
        let reserve_used = match (&self.reserve, &reserve) {
            (Some(old_reserve), Some(new_reserve)) => {
                from.carry_over(&self.reserve_used, old_reserve, to, new_reserve, version, now)
            }
            (None, Some(_)) if is_rate_limit => to.fresh_reserve_counters(reserve.as_ref(), now),
            // The share has no reserve now, or belongs to a concurrency limit, whose reserve needs no
            // counters.
            _ => Scoped::default(),
        };
        let used = self.carry_over_total_use(from, to, &ceiling, version, now);
        Share { reserve, reserve_used, ceiling, used, ..self.clone() }
    }

    /// Converts the counters of the budget's total use to a new `ceiling`.
    fn carry_over_total_use(
        &self,
        from: &DividedLimit,
        to: &DividedLimit,
        ceiling: &LimitKind,
        version: LogVersion,
        now: Stamp,
    ) -> Counters {
        match (&self.used, ceiling.concurrency()) {
            (Counters::Slots(counters), Some(concurrency)) => {
                Counters::Slots(counters.map_each(|_, slots| {
                    let mut slots = slots.clone();
                    slots.carry_over(concurrency, now.cluster);
                    slots
                }))
            }
            (Counters::Rate(counters), _) => {
                Counters::Rate(from.carry_over(counters, &self.ceiling, to, ceiling, version, now))
            }
            // Does not occur: a concurrency limit passes its state only to another concurrency limit.
            (slots, None) => slots.clone(),
        }
    }

    /// Whether the share's counters and parameters match the kind of the limit. A corrupt snapshot could
    /// violate this.
    pub(crate) fn is_consistent(&self, limit: &Limit) -> bool {
        // `field` is the name of a kind, such as `token_bucket`, without its parameters.
        let mut kinds = self.reserve.iter().chain([&self.ceiling]);
        let has_same_kind = kinds.all(|kind| kind.field() == limit.kind.field());
        let has_slots = matches!(self.used, Counters::Slots(_));
        has_same_kind && has_slots == limit.kind.concurrency().is_some()
    }

    /// The slots of the budget's share for one counter of the limit, such as that of one key. `None` for a
    /// rate limit.
    pub(crate) fn slots(&self, scope_value: &Label) -> Option<&Slots> {
        match &self.used {
            Counters::Slots(slots) => slots.get(scope_value),
            Counters::Rate(_) => None,
        }
    }

    /// Takes a slot in the budget's share. The permit also holds a slot of the limit itself.
    pub(crate) fn hold(
        &mut self,
        scope_value: &Label,
        permit: PermitId,
        now: ClusterTime,
        reclaim_at: ClusterTime,
    ) -> Option<ShareSlot> {
        let Counters::Slots(slots) = &mut self.used else { return None };
        let slots = slots.get_or_insert(scope_value, Slots::default);
        slots.reclaim(now);
        let index = slots.hold(self.ceiling.concurrency()?, permit, now, reclaim_at);
        Some(ShareSlot { share: self.id, index })
    }

    /// Mutable version of [`slots`](Self::slots).
    pub(crate) fn slots_mut(&mut self, scope_value: &Label) -> Option<&mut Slots> {
        match &mut self.used {
            Counters::Slots(slots) => slots.get_mut(scope_value),
            Counters::Rate(_) => None,
        }
    }
}

/// The limit that is divided into shares for budgets.
pub(crate) struct DividedLimit<'a> {
    pub limit: &'a Limit,
    /// How long after its grant a call may reach the vendor.
    pub dispatch_tolerance: Nanos,
    /// The limit's own counters. The counters of its budgets' shares use the same window boundaries.
    pub counters: &'a Counters,
}

impl DividedLimit<'_> {
    /// The limit's parameters, scaled to the share's reserve (if it has one) and to its ceiling.
    fn reserve_and_ceiling(&self, share: &BudgetShare) -> (Option<LimitKind>, LimitKind) {
        let reserve = (share.reserve_percent > 0).then(|| self.limit.kind.share(share.reserve_percent));
        (reserve, self.limit.kind.share(share.ceiling_percent))
    }

    /// Creates the counters for the use of a reserve. The table is empty if there is no reserve.
    fn fresh_reserve_counters(&self, reserve: Option<&LimitKind>, now: Stamp) -> Scoped<RateCounter> {
        reserve.map_or_else(Scoped::default, |reserve| self.fresh_counters(reserve, now))
    }

    /// Creates empty counters for a budget's share of the limit. If the limit has only one counter for the
    /// whole resource, the share's counter is created now rather than on first use, like the limit's own
    /// counter.
    fn fresh_counters(&self, kind: &LimitKind, now: Stamp) -> Scoped<RateCounter> {
        let params = CounterParams { kind, dispatch_tolerance: self.dispatch_tolerance };
        let is_resource_wide = self.limit.scope == Scope::Resource;
        Scoped::from_counter(is_resource_wide.then(|| RateCounter::fresh(params, now)))
    }

    /// Converts the counters of a share or of consumers from the `old` to the `new` parameters, keeping their
    /// use. `self` is the whole limit before the change, and `to` is the whole limit after it.
    pub(crate) fn carry_over<K: Ord + Clone + Default + ScopeValue>(
        &self,
        counters: &Scoped<RateCounter, K>,
        old: &LimitKind,
        to: &DividedLimit,
        new: &LimitKind,
        version: LogVersion,
        now: Stamp,
    ) -> Scoped<RateCounter, K> {
        let old = CounterParams { kind: old, dispatch_tolerance: self.dispatch_tolerance };
        let new = CounterParams { kind: new, dispatch_tolerance: to.dispatch_tolerance };
        if old.keeps_counters_for(new, version) {
            return counters.clone();
        }
        counters.map_each(|key, counter| {
            let mut counter = counter.clone();
            if let Counters::Rate(limit_counters) = self.counters
                && let Some(limit_counter) = limit_counters.get(key.scope_value())
            {
                // Align the counter with the limit's current window before converting it.
                counter.align_window_with(limit_counter);
            }
            counter.carry_over(old, new, now)
        })
    }
}

/// A map key for counters that includes the limit's scope value.
pub(crate) trait ScopeValue {
    fn scope_value(&self) -> &Label;
}

impl ScopeValue for Label {
    fn scope_value(&self) -> &Label {
        self
    }
}

impl ScopeValue for (Label, Label) {
    fn scope_value(&self) -> &Label {
        &self.0
    }
}
