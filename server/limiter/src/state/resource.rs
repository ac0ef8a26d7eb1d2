//! A resource with the state of its limits.

use minicbor::{Decode, Encode};
use smallvec::SmallVec;

use super::{
    Availability, ByConsumer, Coalesced, Conditions, CowMap, Gate, Hold, LazyDefault, Permits, RefusedScopes,
    ReleasedCalls, Scoped, Share, ShareId, Shared, VendorReported, Whole, condition::Obstruction,
};
use crate::{
    counter::{CounterParams, RateCounter, Slots},
    log_version::LogVersion,
    model::{
        ClusterTime, Label, Limit, LimitKind, Nanos, PermitId, Resource, Scope, Stamp, StoredResource,
        TightenedLimit, TokenId, VendorStatus,
    },
};

/// Resources at a time: what every node can hold in memory with counters for each. The public API states it.
pub const MAX_RESOURCES: usize = 100_000;

/// The most permits without slots that a resource remembers for settlement; the oldest is evicted first. The public API
/// states it.
pub(crate) const MAX_SETTLEABLE: usize = 100_000;

/// One resource: its definition and everything it counts.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ResourceState {
    #[n(0)]
    pub definition: Shared<Resource>,
    #[n(1)]
    pub generation: u64,
    /// In the order of the definition's limits, as many.
    #[cbor(n(2), with = "crate::model::inline")]
    pub limits: SmallVec<[LimitState; 1]>,
    /// Permits that hold slots under a lease.
    #[n(3)]
    pub leased: CowMap<PermitId, ()>,
    /// Permits without slots that can still be settled, each with the end of that time.
    #[n(4)]
    pub settleable: CowMap<PermitId, ClusterTime>,
    /// The last id that was given to a limit or to a budget's share of one. Counts all that were ever added, over all
    /// changes.
    #[n(5)]
    ids_given: u64,
    /// Pauses and key states that operators and the vendor set: no part of the definition, so that they survive a change of
    /// it.
    #[cbor(n(6), default)]
    pub availability: LazyDefault<Availability>,
    /// Coalesced calls and their results; they survive a change of the definition.
    #[cbor(n(10), skip_if = "Coalesced::is_empty")]
    pub coalesced: LazyDefault<Coalesced>,
    /// The health of the vendor: circuit breakers and paces.
    #[cbor(n(11), default)]
    pub conditions: Conditions,
    /// The definition as its owner wrote it, if `definition`, which is in force, is tightened.
    #[n(12)]
    pub as_defined: Option<Shared<Resource>>,
    /// The last permit that was granted before an operator last defined or resumed the resource. What the vendor reported of
    /// its limits in answer to calls up to that permit is ignored: it is known already, or was about other limits.
    #[cbor(n(13), default)]
    pub spoken_after: u64,
    /// Of a resource with keys: who made the calls of the last permits that were released.
    #[cbor(n(14), default, skip_if = "ReleasedCalls::is_empty")]
    pub released: LazyDefault<ReleasedCalls>,
    /// The token whose request last added a counter: those of the resource count for its share.
    #[n(15)]
    pub counted_for: Option<TokenId>,
    /// The token of who created it.
    #[n(16)]
    pub created_by: Option<TokenId>,
    /// Refusals that concern only some calls of a key.
    #[cbor(n(17), default, skip_if = "RefusedScopes::is_default")]
    pub refused: LazyDefault<RefusedScopes>,
    /// When a program last returned a permit that was too old to be used.
    #[n(18)]
    pub late_at: Option<ClusterTime>,
}

/// Identifies a limit's state within its resource, for ever: a limit that is removed and added again under the same name is
/// another one, and permits of the first must not settle with the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct LimitId(#[n(0)] u64);

/// What a limit counts.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LimitState {
    #[n(0)]
    pub id: LimitId,
    #[n(1)]
    pub counters: Counters,
    /// The budgets' shares of it, in the resource's order.
    #[cbor(n(2), default)]
    pub shares: Vec<Share>,
    /// Of a resource with budgets, what each consumer uses of a rate limit of the resource or of its keys.
    #[cbor(n(3), default)]
    pub by_consumer: LazyDefault<ByConsumer>,
    /// What the vendor reported of it.
    #[cbor(n(4), default)]
    pub reported: LazyDefault<VendorReported>,
}

/// Of the kind that the definition says.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Counters {
    #[n(0)]
    Rate(#[n(0)] Scoped<RateCounter>),
    #[n(1)]
    Slots(#[n(0)] Scoped<Slots>),
}

impl ResourceState {
    pub(crate) fn new(definition: Resource, generation: u64, now: Stamp) -> ResourceState {
        let mut state = ResourceState {
            definition: Shared::new(definition),
            generation,
            limits: SmallVec::new(),
            leased: CowMap::default(),
            settleable: CowMap::default(),
            ids_given: 0,
            availability: LazyDefault::default(),
            coalesced: LazyDefault::default(),
            conditions: Conditions::default(),
            as_defined: None,
            spoken_after: 0,
            released: LazyDefault::default(),
            counted_for: None,
            created_by: None,
            refused: LazyDefault::default(),
            late_at: None,
        };
        let definition = state.definition.clone();
        state.limits =
            definition.limits.iter().map(|limit| state.fresh_limit(&definition, limit, now)).collect();
        state
    }

    /// The definition as its owner wrote it.
    pub(crate) fn defined(&self) -> &Resource {
        self.as_defined.as_ref().unwrap_or(&self.definition)
    }

    /// Replaces the definition. The state of a limit that stays, also under another name, is carried over, never refilled; the
    /// caller has checked that it keeps its kind. A limit that its owner leaves as it is stays tightened. Takes time in proportion to
    /// the counters of the limits that change and, if a disabled key is removed, to the leases.
    pub(crate) fn redefine(
        &mut self,
        definition: Resource,
        generation: u64,
        permits: &Permits,
        (rules, now): (LogVersion, Stamp),
    ) {
        let (old, mut in_force) = (Shared::new(self.defined().clone()), definition.clone());
        let predecessors = match rules >= LogVersion::RENAMED_LIMITS_KEEP_THEIR_STATE {
            true => old.predecessors(&definition),
            false => old.namesakes(&definition),
        };
        let is_same = |limit: &Limit, old_at: &Option<usize>| {
            old_at.is_some_and(|old_at| old.limits[old_at].kind == limit.kind)
        };
        for (limit, old_at) in in_force.limits.iter_mut().zip(&predecessors) {
            if let Some(old_at) = old_at.filter(|_| is_same(limit, old_at)) {
                limit.kind = self.definition.limits[old_at].kind.clone();
            }
        }
        self.as_defined = (in_force != definition).then(|| Shared::new(definition));
        let tolerance = self.definition.dispatch_tolerance;
        self.put_in_force(in_force, &predecessors, now);
        if rules >= LogVersion::OLD_TOLERANCE_COUNTS && !crate::seeded_bug!("lower-tolerance-counts-for-all")
        {
            self.count_longer(tolerance.saturating_sub(self.definition.dispatch_tolerance));
        }
        self.generation = generation;
        let new = Shared::new(self.defined().clone());
        for ((limit, old_at), state) in new.limits.iter().zip(&predecessors).zip(&mut self.limits) {
            if !is_same(limit, old_at)
                && let Some(reported) = state.reported.get_mut()
            {
                reported.forget_amount();
            }
        }
        self.conditions.redefine(&old, &new);
        if let Some(refused) = self.refused.get_mut() {
            refused.keep_keys(&new.keys);
        }
        let ResourceState { availability, leased, .. } = self;
        let live = || leased.iter().filter_map(|(id, ())| permits.live(*id, now.cluster));
        if let Some(availability) = availability.get_mut() {
            availability.redefine(&old, &new, || live().map(|permit| permit.key.clone()).collect());
        }
    }

    /// Tightens a limit: grants less of it than is defined.
    pub(crate) fn tighten(&mut self, limit: usize, kind: LimitKind, now: Stamp) {
        let mut in_force = Resource::clone(&self.definition);
        in_force.limits[limit].kind = kind;
        self.as_defined.get_or_insert_with(|| self.definition.clone());
        let same = in_force.namesakes(&in_force);
        self.put_in_force(in_force, &same, now);
    }

    /// Grants what is defined again, and forgets what the vendor reported. `newest` is the last permit that was granted.
    pub(crate) fn loosen(&mut self, newest: PermitId, now: Stamp) {
        self.spoken_after = newest.0;
        if let Some(defined) = self.as_defined.take() {
            self.put_in_force(Resource::clone(&defined), &defined.namesakes(&defined), now);
        }
        self.limits.iter_mut().for_each(|limit| limit.reported = LazyDefault::default());
    }

    /// Forgets what the vendor reported of a key. `newest` is the last permit that was granted.
    pub(crate) fn forget_reported(&mut self, key: &Label, newest: PermitId, now: ClusterTime) {
        let limits = self.definition.limits.iter().zip(&mut self.limits);
        let by_key = limits.filter(|(limit, _)| limit.scope == Scope::Key);
        by_key.for_each(|(_, state)| state.reported.forget(key, newest, now));
    }

    /// The dispatch tolerance was lowered by `late`: what was granted before may arrive later than the new one says.
    fn count_longer(&mut self, late: Nanos) {
        if late.is_zero() {
            return;
        }
        for (limit, state) in self.definition.limits.iter().zip(&mut self.limits) {
            let terms = terms_of(&self.definition, limit);
            if let Counters::Rate(counters) = &mut state.counters {
                *counters = counters.map_each(|_, counter| {
                    let mut counter = counter.clone();
                    counter.count_longer(terms, late);
                    counter
                });
            }
        }
    }

    /// `predecessors`: for each of its limits, the position of the one whose state it takes over.
    fn put_in_force(&mut self, definition: Resource, predecessors: &[Option<usize>], now: Stamp) {
        let old = std::mem::replace(&mut self.definition, Shared::new(definition));
        let new = self.definition.clone();
        let states = std::mem::take(&mut self.limits);
        self.limits = new
            .limits
            .iter()
            .zip(predecessors)
            .map(|(limit, old_at)| match *old_at {
                Some(at) if !crate::seeded_bug!("refill-on-change") => {
                    self.carry(&states[at], (&old, &old.limits[at]), (&new, limit), now)
                }
                _ => self.fresh_limit(&new, limit, now),
            })
            .collect();
    }

    /// The limits that are tightened, or of which the vendor reports another amount than is defined.
    fn tightened(&self, now: ClusterTime) -> Vec<TightenedLimit> {
        let in_force = self.definition.limits.iter().zip(&self.limits);
        let both = self.defined().limits.iter().zip(in_force);
        both.filter_map(|(limit, (in_force, state))| {
            let (defined, reported) = (limit.kind.amount_per_period(), state.reported.amount(now));
            let differs =
                limit.kind != in_force.kind || reported.is_some_and(|reported| reported.amount != defined);
            let amount = in_force.kind.amount_per_period();
            differs.then(|| TightenedLimit { limit: limit.name.clone(), defined, amount, reported })
        })
        .collect()
    }

    /// A copy without permits: the definition, the counters, pauses and key states, coalesced calls and the vendor's health.
    pub(crate) fn without_permits(&self) -> ResourceState {
        ResourceState {
            definition: self.definition.clone(),
            generation: self.generation,
            limits: self.limits.clone(),
            leased: CowMap::default(),
            settleable: CowMap::default(),
            ids_given: self.ids_given,
            availability: self.availability.clone(),
            coalesced: self.coalesced.clone(),
            conditions: self.conditions.clone(),
            as_defined: self.as_defined.clone(),
            spoken_after: self.spoken_after,
            released: LazyDefault::default(),
            counted_for: None,
            created_by: None,
            refused: self.refused.clone(),
            late_at: self.late_at,
        }
    }

    pub(crate) fn stored(&self, now: ClusterTime) -> StoredResource {
        let ordered = self.availability.describe(self.defined().clone(), self.generation, now);
        let conditions = self.conditions.describe(&self.definition, now);
        let (tightened, refused) = (self.tightened(now), self.refused.describe(now));
        let vendor = Box::new(VendorStatus { conditions, tightened, refused });
        StoredResource { vendor, ..ordered }
    }

    /// Whether the key (empty: a resource without keys) may be used, by pauses and key states and by the vendor's health. Of
    /// several reasons against it, returns the one that ends last; of those that end together, the pause.
    pub(crate) fn gate(&self, key: &Label, now: ClusterTime) -> Gate {
        let by_orders = self.availability.gate(key, now);
        match self.conditions.obstruction(&self.definition, key, now) {
            Some(Obstruction { reason, opens_in }) => {
                by_orders.and(Gate::Shut { reason, opens_in: Some(opens_in) })
            }
            None => by_orders,
        }
    }

    pub(crate) fn terms(&self, limit: usize) -> CounterParams<'_> {
        terms_of(&self.definition, &self.definition.limits[limit])
    }

    /// Whether each limit has counters of its kind. Checked because a decoded snapshot might say otherwise.
    pub(crate) fn is_consistent(&self) -> bool {
        let limits = &self.definition.limits;
        let is_same = |defined: &Resource| {
            let of = |limit: &Limit| (limit.name.clone(), limit.kind.field(), limit.scope);
            defined.name == self.definition.name && defined.limits.iter().map(of).eq(limits.iter().map(of))
        };
        limits.len() == self.limits.len()
            && self.as_defined.as_ref().is_none_or(|defined| is_same(defined))
            && limits.iter().zip(&self.limits).all(|(limit, state)| {
                matches!(state.counters, Counters::Slots(_)) == limit.kind.concurrency().is_some()
                    && state.shares.iter().all(|share| share.is_consistent(limit))
                    && state
                        .shares
                        .iter()
                        .map(|share| &share.budget)
                        .eq(self.definition.shares_of(limit).map(|(budget, _)| &budget.name))
            })
    }

    /// The position of the limit with that id; `None` if a change has removed it.
    pub(crate) fn position(&self, id: LimitId) -> Option<usize> {
        self.limits.iter().position(|limit| limit.id == id)
    }

    /// Changes a slot that is held, both in the limit and in the budget's share.
    pub(crate) fn change_slots(&mut self, hold: &Hold, change: impl Fn(&mut Slots, u32)) {
        let Some(limit) = self.limits.iter_mut().find(|limit| limit.id == hold.limit) else { return };
        if let Counters::Slots(slots) = &mut limit.counters
            && let Some(slots) = slots.get_mut(&hold.scope_value)
        {
            change(slots, hold.index);
        }
        let Some(place) = hold.share else { return };
        let share = limit.shares.iter_mut().find(|share| share.id == place.share);
        if let Some(slots) = share.and_then(|share| share.slots_mut(&hold.scope_value)) {
            change(slots, place.index);
        }
    }

    /// The counter of a limit of the whole resource exists from the beginning, so that a change of the definition finds
    /// what to carry over: a bucket nobody touched is no fuller after its capacity was raised.
    fn fresh_limit(&mut self, resource: &Resource, limit: &Limit, now: Stamp) -> LimitState {
        let id = LimitId(self.next_id());
        let whole = limit.scope == Scope::Resource;
        let counters = match limit.kind {
            LimitKind::Concurrency(_) => Counters::Slots(Scoped::with(whole.then(Slots::default))),
            _ => Counters::Rate(Scoped::with(
                whole.then(|| RateCounter::fresh(terms_of(resource, limit), now)),
            )),
        };
        let of = whole_of(resource, limit, &counters);
        let shares = resource.shares_of(limit);
        let shares = shares
            .map(|(budget, share)| Share::fresh(ShareId(self.next_id()), budget, share, &of, now))
            .collect();
        LimitState {
            id,
            counters,
            shares,
            by_consumer: LazyDefault::default(),
            reported: LazyDefault::default(),
        }
    }

    /// Carries the use over to changed terms, also that of budgets that keep their name.
    fn carry(
        &mut self,
        state: &LimitState,
        old: (&Resource, &Limit),
        new: (&Resource, &Limit),
        now: Stamp,
    ) -> LimitState {
        let counters = carry(&state.counters, terms_of(old.0, old.1), terms_of(new.0, new.1), now);
        let (from, to) = (whole_of(old.0, old.1, &state.counters), whole_of(new.0, new.1, &counters));
        let mut shares = Vec::new();
        for (budget, share) in new.0.shares_of(new.1) {
            shares.push(match state.shares.iter().find(|other| other.budget == budget.name) {
                Some(other) => other.carry(share, &from, &to, now),
                None => Share::fresh(ShareId(self.next_id()), budget, share, &to, now),
            });
        }
        let by_consumer = match new.0.budgets.is_empty() {
            true => LazyDefault::default(),
            false => {
                let before = old.1.kind.with_capacity_of(&new.1.kind);
                LazyDefault::new(from.carry(&state.by_consumer, &before, &to, &new.1.kind, now))
            }
        };
        LimitState { id: state.id, counters, shares, by_consumer, reported: state.reported.clone() }
    }

    fn next_id(&mut self) -> u64 {
        self.ids_given += 1;
        self.ids_given
    }
}

fn whole_of<'a>(resource: &Resource, limit: &'a Limit, counters: &'a Counters) -> Whole<'a> {
    Whole { limit, dispatch_tolerance: resource.dispatch_tolerance, counters }
}

pub(crate) fn terms_of<'a>(resource: &Resource, limit: &'a Limit) -> CounterParams<'a> {
    CounterParams { kind: &limit.kind, dispatch_tolerance: resource.dispatch_tolerance }
}

fn carry(counters: &Counters, old: CounterParams, new: CounterParams, now: Stamp) -> Counters {
    if old.kind == new.kind && old.dispatch_tolerance == new.dispatch_tolerance {
        return counters.clone();
    }
    match (counters, new.kind.concurrency()) {
        (Counters::Slots(counters), Some(concurrency)) => Counters::Slots(counters.map_each(|_, slots| {
            let mut slots = slots.clone();
            slots.carry(concurrency, now.cluster);
            slots
        })),
        (Counters::Rate(counters), _) => {
            Counters::Rate(counters.map_each(|_, counter| counter.carry(old, new, now)))
        }
        (slots, None) => slots.clone(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::model::{CoalesceKey, Nanos, ResourceName};

    pub(in crate::state) fn unlimited(name: ResourceName) -> ResourceState {
        let definition = Resource { settle_within: Nanos::ZERO, ..Resource::new(name, vec![]) };
        ResourceState::new(definition, 1, Stamp::default())
    }

    #[test]
    fn a_state_from_before_there_were_pauses_is_read() {
        let state = unlimited(ResourceName::new("acme").unwrap());
        let ResourceState { definition, generation, limits, leased, settleable, ids_given, .. } = &state;
        let before = (definition, generation, limits.as_slice(), leased, settleable, ids_given);
        let bytes = minicbor::to_vec(before).unwrap();
        assert_eq!(minicbor::decode::<ResourceState>(&bytes).unwrap(), state);
    }

    #[test]
    fn a_state_from_before_vendor_feedback_is_read() {
        let mut state = unlimited(ResourceName::new("acme").unwrap());
        state.coalesced.begin(CoalesceKey::new("k").unwrap(), PermitId(1), ClusterTime(5));
        let ResourceState { definition, generation, limits, leased, settleable, ids_given, .. } = &state;
        let counted = (definition, generation, limits.as_slice(), leased, settleable, ids_given);
        // Three numbers were left out then.
        let ordered = (&state.availability, (), (), (), &state.coalesced);
        let mut bytes = minicbor::to_vec(counted).unwrap();
        assert_eq!(bytes[0], 0x86, "an array of six");
        bytes[0] = 0x8b;
        bytes.extend_from_slice(&minicbor::to_vec(ordered).unwrap()[1..]);
        assert_eq!(minicbor::decode::<ResourceState>(&bytes).unwrap(), state);
    }

    #[test]
    fn a_limit_and_permits_from_before_there_were_budgets_are_read() {
        let (id, value) = (LimitId(1), Label::default());
        let counters = Counters::Slots(Scoped::with(Some(Slots::default())));
        let limit: LimitState = minicbor::decode(&minicbor::to_vec((id, &counters)).unwrap()).unwrap();
        let (by_consumer, reported) =
            (LazyDefault::<ByConsumer>::default(), LazyDefault::<VendorReported>::default());
        let before = minicbor::to_vec([BTreeMap::<Label, ()>::new()]).unwrap();
        assert_eq!(
            minicbor::decode::<LazyDefault<VendorReported>>(&before).unwrap(),
            reported,
            "before amounts were remembered"
        );
        let expected = LimitState { id, counters, shares: vec![], by_consumer, reported };
        assert_eq!(limit, expected);

        let kept_for = Nanos::from_secs(1);
        let hold = minicbor::to_vec((id, &value, 7u32, kept_for)).unwrap();
        let expected = Hold { limit: id, scope_value: value, index: 7, kept_for, share: None };
        assert_eq!(minicbor::decode::<Hold>(&hold).unwrap(), expected);
    }
}
