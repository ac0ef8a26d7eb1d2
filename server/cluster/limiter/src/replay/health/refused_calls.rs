//! Vendor refusals that apply to only some calls of a key, such as those of one operation, consumer or
//! subject. These calls pause, and then resume at their own reduced rate. All other calls continue.
//!
//! Such a group of calls is a *scope*, and its reduced rate is a *pace*. `last_granted` is the newest permit
//! so far: it tells the calls that were granted before a slowdown or a resume from later calls.
//!
//! Only the replay of log versions before 6 uses this table. `health/restrictions/` has replaced it.

use minicbor::{Decode, Encode};

use super::{
    backoff::PAUSE_MIN,
    pacer::{Refusal, RefusalWait},
};
use crate::{
    collections::{CowMap, SmallMap, StaticDefault},
    health::{Conditions, Gate, conditions::condition::Condition, rates::Rates},
    model::{CallScope, CallShapes, ClusterTime, DenialReason, Label, LogVersion, Nanos, Pause, PermitId},
};

/// The maximum number of refused scopes (groups of calls that are paused or slowed after a refusal) that a
/// resource stores.
const SCOPES_MAX: usize = 1_000;

/// The maximum number of guessed groups of calls. If a vendor's refusal does not say which calls it limits,
/// Tollgate guesses that it is the call's operation or endpoint. The bound keeps such guesses from displacing
/// the groups that the vendor did name.
const INFERRED_MAX: usize = 64;

/// If the vendor refuses two different operations or endpoints within this time without saying which calls it
/// limits, its limit probably applies to the whole key.
const WIDENS_WITHIN: Nanos = Nanos::from_secs(10);

/// The bounds of the exponential backoff after a refusal without a retry time. Used only before
/// [`LogVersion::SLOWDOWN_TO_ACCEPTED_RATE`].
const SHORTEST_WAIT: Nanos = Nanos::from_secs(1);
const LONGEST_WAIT: Nanos = Nanos::from_secs(64);

/// The pause and the reduced rate of each scope in which the vendor has refused calls. A scope is a group of
/// some of a key's calls, such as those of one operation or subject.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RefusedScopes {
    #[n(0)]
    by_scope: CowMap<CallScope, RefusedScope>,
    /// Which combinations of fields the stored groups of calls use, such as "key and operation". A lookup
    /// tries only these combinations. The set is cleared only when the table becomes empty.
    #[n(1)]
    shapes: CallShapes,
    /// For each key, the last permit that was granted before an operator resumed the key. Refusals of permits
    /// up to that id are ignored.
    #[n(2)]
    ignored_until: SmallMap<Label, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct RefusedScope {
    /// No call in this group of refused calls is granted before this time.
    #[n(0)]
    until: ClusterTime,
    /// The reason for the pause, for status output.
    #[n(1)]
    reason: Label,
    /// The number of consecutive refusals that each came within `pace_recovery` of the previous one.
    #[n(2)]
    in_row: u32,
    #[n(3)]
    condition: Condition,
    /// Tollgate guessed this group of calls: the vendor did not say which calls the refusal applies to.
    #[cbor(n(4), default, skip_if = "std::ops::Not::not")]
    is_inferred: bool,
    /// The period over which the rate that the vendor accepts is measured. See [`Rates::window`].
    #[n(5)]
    window: Option<Nanos>,
}

impl StaticDefault for RefusedScopes {
    fn static_default() -> &'static RefusedScopes {
        static DEFAULT: std::sync::LazyLock<RefusedScopes> = std::sync::LazyLock::new(RefusedScopes::default);
        &DEFAULT
    }
}

impl RefusedScopes {
    pub(crate) fn is_default(&self) -> bool {
        *self == *RefusedScopes::static_default()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_scope.len() == 0
    }

    /// Whether no past refusal affects later calls any more.
    pub(crate) fn are_forgotten(&self, recovery: Nanos, now: ClusterTime) -> bool {
        self.by_scope
            .iter()
            .all(|(_, refused)| refused.until <= now && refused.condition.has_recovered(recovery, now))
    }

    /// Records that the vendor refused a call that belongs to the group `calls`, such as all calls of one
    /// operation. Returns `false` if the refusal was not stored, because the table is full of paused groups.
    ///
    /// A group that is refused for the first time has no call history yet, so it starts with a copy of the
    /// history of its key.
    pub(crate) fn record_refusal(
        &mut self,
        calls: &CallScope,
        is_inferred: bool,
        (rates, conditions): (Rates, &Conditions),
        (refusal, reason): (Refusal, &Label),
        (last_granted, now): (PermitId, ClusterTime),
    ) -> bool {
        let ignored_until = self.ignored_until.get(&calls.key).map(|(_, permit)| PermitId(*permit));
        if refusal.permit.is_some_and(|permit| Some(permit) <= ignored_until) {
            return true;
        }
        if !self.make_room_for(calls, is_inferred, now) {
            return false;
        }
        self.shapes.add(calls.shape());
        let mut refused = self.by_scope.get(calls).cloned().unwrap_or_else(|| {
            let condition = Condition { load: conditions.load(&calls.key), ..Condition::default() };
            RefusedScope { condition, is_inferred, ..RefusedScope::default() }
        });
        let wait = match rates.version >= LogVersion::SLOWDOWN_TO_ACCEPTED_RATE {
            true => refused.back_off(rates, refusal, (last_granted, now)),
            false => refused.halve(rates, refusal, (last_granted, now)),
        };
        if let Some(wait) = wait {
            let until = now + wait.min(rates.rules.longest_wait);
            if refused.until < until {
                (refused.until, refused.reason) = (until, reason.clone());
            }
            refused.condition.ramp_up_after_pause(rates, refused.until, now);
        }
        self.by_scope.insert(calls.clone(), refused);
        true
    }

    /// Pauses the group `calls` until the time `until`, without reducing its rate afterwards. Does nothing if
    /// the table is full of paused groups.
    pub(crate) fn pause(&mut self, calls: &CallScope, until: ClusterTime, reason: &Label, now: ClusterTime) {
        if !self.make_room_for(calls, true, now) {
            return;
        }
        self.shapes.add(calls.shape());
        let fresh = || RefusedScope { is_inferred: true, ..RefusedScope::default() };
        let mut paused = self.by_scope.get(calls).cloned().unwrap_or_else(fresh);
        if paused.until < until {
            (paused.until, paused.reason) = (until, reason.clone());
        }
        self.by_scope.insert(calls.clone(), paused);
    }

    /// The paused groups, each with the end and the reason of its pause.
    pub(super) fn pauses(&self, now: ClusterTime) -> impl Iterator<Item = (&CallScope, ClusterTime, &Label)> {
        let paused = self.by_scope.iter().filter(move |(_, refused)| now < refused.until);
        paused.map(|(calls, refused)| (calls, refused.until, &refused.reason))
    }

    /// How much longer the group `calls` is paused.
    pub(crate) fn paused_for(&self, calls: &CallScope, now: ClusterTime) -> Nanos {
        self.by_scope.get(calls).map_or(Nanos::ZERO, |paused| paused.until.since(now))
    }

    /// Checks whether the vendor has just refused other operations or endpoints of the same key, without
    /// saying which calls it limits. Returns the longest wait that those refusals caused, or `None` if there
    /// were none.
    pub(crate) fn refused_beside(&self, calls: &CallScope, now: ClusterTime) -> Option<Nanos> {
        let others = self
            .by_scope
            .iter()
            .filter(|(other, refused)| refused.is_inferred && other.key == calls.key && *other != calls);
        let waits = others.filter_map(|(_, refused)| {
            let last = refused.condition.refused.filter(|last| now.since(*last) <= WIDENS_WITHIN)?;
            Some(refused.until.since(last))
        });
        waits.max()
    }

    /// Whether this call may be made, given the vendor's refusals of similar calls. If several refused groups
    /// block it, returns the block that ends last.
    pub(crate) fn gate(&self, call: &CallScope, now: ClusterTime) -> Gate {
        self.matching(call).fold(Gate::Open, |gate, (calls, refused)| gate.and(refused.gate(&calls, now)))
    }

    /// Whether refusals have reduced the rate of a group that contains this call.
    pub(crate) fn is_backing_off(&self, call: &CallScope, now: ClusterTime) -> bool {
        self.matching(call).any(|(_, refused)| refused.condition.is_backing_off(now))
    }

    /// The refused groups of calls that contain this call.
    fn of_call(&self, call: &CallScope) -> Vec<CallScope> {
        self.matching(call).map(|(calls, _)| calls).collect()
    }

    /// Counts a grant in every refused group of calls that contains the call. Removes those groups that have
    /// fully recovered.
    pub(crate) fn record_grant(
        &mut self,
        call: &CallScope,
        permit: PermitId,
        cost: u64,
        recovery: Nanos,
        (version, now): (LogVersion, ClusterTime),
    ) {
        for calls in self.of_call(call) {
            let Some(refused) = self.by_scope.get_mut(&calls) else { continue };
            if refused.is_over(recovery, now) {
                self.by_scope.remove(&calls);
                continue;
            }
            let window = refused.window.unwrap_or(PAUSE_MIN);
            refused.condition.throughput.count(cost, version, now);
            refused.condition.record_grant(permit, cost, || window, version, now);
        }
        self.forget_shapes_if_empty();
    }

    /// Takes back the grant of a call that was never sent, in every refused group of calls that contains the
    /// call.
    pub(crate) fn refund_unsent(
        &mut self,
        call: &CallScope,
        cost: u64,
        granted_at: ClusterTime,
        now: ClusterTime,
    ) {
        for calls in self.of_call(call) {
            let Some(refused) = self.by_scope.get_mut(&calls) else { continue };
            refused.condition.refund_unsent(cost, granted_at, now);
        }
    }

    /// Ends the pauses and slowdowns of groups of calls after an operator has resumed `key`. `is_affected`
    /// selects the keys whose groups are removed.
    ///
    /// Later refusals are ignored for the key's permits up to the id `last_granted`. If `key` is empty,
    /// meaning the whole resource, the caller must ignore those refusals itself.
    pub(crate) fn forget(
        &mut self,
        key: &Label,
        is_affected: impl Fn(&Label) -> bool,
        last_granted: PermitId,
    ) {
        if !key.is_empty() {
            *self.ignored_until.or_default(key) = last_granted.0;
        }
        self.remove_all(|calls, _| is_affected(&calls.key));
    }

    /// Removes the state of all keys that are not in `keys`.
    pub(crate) fn keep_keys(&mut self, keys: &[Label]) {
        self.ignored_until.retain(|key| keys.contains(key));
        self.remove_all(|calls, _| !calls.key.is_empty() && !keys.contains(&calls.key));
    }

    fn matching(&self, call: &CallScope) -> impl Iterator<Item = (CallScope, &RefusedScope)> {
        let scopes = self.shapes.iter().map(|shape| (call.in_shape(shape), shape));
        // Skip groups that are defined by a field that this call leaves empty. For example, a call without an
        // operation cannot belong to any per-operation group.
        let scopes = scopes.filter(|(calls, shape)| calls.shape() == *shape);
        scopes.filter_map(|(calls, _)| self.by_scope.get(&calls).map(|refused| (calls, refused)))
    }

    /// Returns whether the table has room for the group `calls`, evicting other groups if necessary. Any
    /// group whose pause has ended can be evicted, even if its rate is still reduced: without room, all calls
    /// of the key would have to be paused.
    fn make_room_for(&mut self, calls: &CallScope, is_inferred: bool, now: ClusterTime) -> bool {
        if self.by_scope.contains_key(calls) {
            return true;
        }
        let inferred = || self.by_scope.iter().filter(|(_, refused)| refused.is_inferred);
        if is_inferred && inferred().count() >= INFERRED_MAX {
            let idle = inferred().filter(|(_, refused)| refused.until <= now);
            let oldest =
                idle.min_by_key(|(_, refused)| refused.condition.refused).map(|(calls, _)| calls.clone());
            let Some(oldest) = oldest else { return false };
            self.by_scope.remove(&oldest);
        }
        if self.by_scope.len() >= SCOPES_MAX {
            self.remove_all(|_, refused| refused.until <= now);
        }
        self.by_scope.len() < SCOPES_MAX
    }

    fn remove_all(&mut self, is_gone: impl Fn(&CallScope, &RefusedScope) -> bool) {
        let gone = self.by_scope.iter().filter(|(calls, refused)| is_gone(calls, refused));
        let gone: Vec<_> = gone.map(|(calls, _)| calls.clone()).collect();
        gone.iter().for_each(|calls| drop(self.by_scope.remove(calls)));
        self.forget_shapes_if_empty();
    }

    fn forget_shapes_if_empty(&mut self) {
        if self.is_empty() {
            self.shapes = CallShapes::default();
        }
    }
}

impl RefusedScope {
    /// Handles the vendor's refusal of a call in this group. Returns how long to pause the group, or `None`
    /// for no pause.
    fn back_off(
        &mut self,
        rates: Rates,
        refusal: Refusal,
        (last_granted, now): (PermitId, ClusterTime),
    ) -> Option<Nanos> {
        self.window = Some(rates.window);
        let pause =
            self.condition.back_off(rates, refusal, (last_granted, now)).map(|until| until.since(now));
        match refusal.wait {
            RefusalWait::Stated(wait) => Some(wait),
            // The vendor has said that this group of calls is over a limit, so a single refusal is enough to
            // pause the group. Calls outside the group are not delayed.
            RefusalWait::Unstated if !self.is_inferred => pause.or(Some(PAUSE_MIN)),
            RefusalWait::Unstated => pause,
            // The limit that the vendor named already blocks the calls.
            RefusalWait::ByLimit => None,
        }
    }

    /// Handles a vendor's refusal in the way that log versions before
    /// [`LogVersion::SLOWDOWN_TO_ACCEPTED_RATE`] did. Returns how long this group of calls must wait.
    fn halve(
        &mut self,
        rates: Rates,
        refusal: Refusal,
        (last_granted, now): (PermitId, ClusterTime),
    ) -> Option<Nanos> {
        let is_repeated =
            self.condition.refused.is_some_and(|last| now.since(last) < rates.rules.pace_recovery);
        // A refusal does not count if its permit was granted before the last refusal that counted.
        let is_counted = self.condition.halve(
            rates,
            refusal.permit,
            refusal.wait != RefusalWait::Unstated,
            (last_granted, now),
        );
        if is_counted {
            self.in_row = if is_repeated { self.in_row.saturating_add(1) } else { 1 };
        }
        match refusal.wait {
            RefusalWait::Stated(wait) => Some(wait),
            RefusalWait::Unstated => is_counted.then(|| exponential_wait(self.in_row)),
            RefusalWait::ByLimit => None,
        }
    }

    fn gate(&self, calls: &CallScope, now: ClusterTime) -> Gate {
        let (key, group) = (&calls.key, || Some(Box::new(calls.clone())));
        if let Some(pause) = self.pause(now) {
            let opens_in = pause.left;
            return Gate::Shut {
                reason: DenialReason::Paused { key: key.clone(), pause: Box::new(pause), calls: group() },
                opens_in,
            };
        }
        let pace = self.condition.pace.as_ref().filter(|pace| !pace.wait(now).is_zero());
        pace.and_then(|pace| pace.status(now)).map_or(Gate::Open, |pace| {
            let (opens_in, pace) = (Some(pace.next_in), Box::new(pace));
            Gate::Shut { reason: DenialReason::Paced { key: key.clone(), pace, calls: group() }, opens_in }
        })
    }

    fn pause(&self, now: ClusterTime) -> Option<Pause> {
        let left = self.until.since(now);
        (!left.is_zero()).then(|| Pause { left: Some(left), reason: self.reason.clone() })
    }

    /// Whether this group of calls has fully recovered, so that the next refusal would be treated as the
    /// first.
    fn is_over(&self, recovery: Nanos, now: ClusterTime) -> bool {
        let Condition { pace, refused, .. } = &self.condition;
        self.until <= now
            && pace.as_ref().is_none_or(|pace| pace.is_over(now))
            && refused.is_none_or(|last| now.since(last) >= recovery)
    }
}

fn exponential_wait(in_row: u32) -> Nanos {
    let doubled = 1u64.checked_shl(in_row.saturating_sub(1)).unwrap_or(u64::MAX);
    Nanos(SHORTEST_WAIT.0.saturating_mul(doubled)).min(LONGEST_WAIT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::FeedbackRules;

    fn refuse(
        scopes: &mut RefusedScopes,
        number: usize,
        is_inferred: bool,
        wait: RefusalWait,
        now: ClusterTime,
    ) -> bool {
        let calls = CallScope { subject: Label::new(&number.to_string()).unwrap(), ..CallScope::default() };
        let rules = FeedbackRules::default();
        let rates = Rates::by_fastest([].into_iter(), &rules, LogVersion::LATEST);
        let refusal = Refusal {
            permit: None,
            granted_at: None,
            cost: 1,
            wait,
            is_retry: false,
            call: None,
            was_reported: false,
        };
        scopes.record_refusal(
            &calls,
            is_inferred,
            (rates, &Conditions::default()),
            (refusal, &Label::default()),
            (PermitId(1), now),
        )
    }

    #[test]
    fn a_full_table_of_throttled_scopes_accepts_new_entries_after_the_old_pauses_expire() {
        let scopes = &mut RefusedScopes::default();
        let (start, second) = (ClusterTime::default(), Nanos::from_secs(1));
        let waits = [RefusalWait::Stated(second), RefusalWait::Unstated];
        assert!((0..SCOPES_MAX).all(|mailbox| refuse(scopes, mailbox, false, waits[mailbox % 2], start)));
        assert!(!refuse(scopes, SCOPES_MAX, false, waits[0], start));
        assert!((SCOPES_MAX..2 * SCOPES_MAX).all(|mailbox| refuse(
            scopes,
            mailbox,
            false,
            waits[0],
            start + second
        )));
    }

    #[test]
    fn the_table_of_throttled_scopes_reserves_room_for_scopes_that_are_not_inferred() {
        let scopes = &mut RefusedScopes::default();
        let (start, second) = (ClusterTime::default(), Nanos::from_secs(1));
        let wait = RefusalWait::Stated(second);
        let remembered =
            (0..SCOPES_MAX).filter(|endpoint| refuse(scopes, *endpoint, true, wait, start)).count();
        assert_eq!(remembered, INFERRED_MAX);
        assert!(refuse(scopes, SCOPES_MAX, false, wait, start));
        assert!(refuse(scopes, SCOPES_MAX + 1, true, wait, start + second));
    }
}
