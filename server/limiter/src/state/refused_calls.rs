//! Refusals that concern only some calls of a key: those of an operation, a consumer or a subject. Such calls wait, and come
//! back by a ramp or a pace of their own, while all others go on.

use minicbor::{Decode, Encode};

use super::{CowMap, Gate, Rates, SmallMap, StaticDefault, condition::Condition};
use crate::{
    log_version::LogVersion,
    model::{CallScope, CallShapes, ClusterTime, DenialReason, Label, Nanos, Pause, PermitId, RefusedCalls},
};

/// The most scopes that a resource remembers at a time.
const SCOPES_MAX: usize = 1_000;

/// The most scopes that are reported to people: those that wait longest.
const DESCRIBED_MAX: usize = 32;

/// How long calls wait after a refusal that does not say so. It doubles with each further one, up to the longest.
const SHORTEST_WAIT: Nanos = Nanos::from_secs(1);
const LONGEST_WAIT: Nanos = Nanos::from_secs(64);

/// What was refused, by scope. Each scope is narrower than a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RefusedScopes {
    #[n(0)]
    by_scope: CowMap<CallScope, RefusedScope>,
    /// Of the scopes that were added since there was none.
    #[n(1)]
    shapes: CallShapes,
    /// By key, the last permit that was granted before an operator resumed it: refusals of its calls until then are ignored.
    #[n(2)]
    ignored_until: SmallMap<Label, u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct RefusedScope {
    /// Nothing is granted before.
    #[n(0)]
    until: ClusterTime,
    /// For people, why.
    #[n(1)]
    reason: Label,
    /// Refusals that followed each other within the time that a pace takes to recover.
    #[n(2)]
    in_row: u32,
    #[n(3)]
    condition: Condition,
}

/// How long the calls of a refusal wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalWait {
    /// For as long as the vendor says.
    Said(Nanos),
    /// The vendor does not say.
    Unsaid,
    /// The limit that the vendor named is held already.
    ByLimit,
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

    /// Of the scopes that there may be.
    pub(crate) fn shapes(&self) -> CallShapes {
        self.shapes
    }

    /// The calls of this scope were refused, the last of them with this permit. Returns whether that is remembered: not if as many
    /// scopes as may be wait already.
    pub(crate) fn refused(
        &mut self,
        calls: &CallScope,
        rates: Rates,
        (permit, wait, reason): (Option<PermitId>, RefusalWait, &Label),
        (newest, now): (PermitId, ClusterTime),
    ) -> bool {
        let ignored_until = self.ignored_until.get(&calls.key).map(|(_, permit)| PermitId(*permit));
        if permit.is_some_and(|permit| Some(permit) <= ignored_until) {
            return true;
        }
        let recovery = rates.rules.pace_recovery;
        if !self.has_room_for(calls, now) {
            return false;
        }
        self.shapes.add(calls.shape());
        let mut refused = self.by_scope.get(calls).cloned().unwrap_or_default();
        let is_repeated = refused.condition.refused.is_some_and(|last| now.since(last) < recovery);
        let counts = refused.condition.refused(rates, permit, wait != RefusalWait::Unsaid, (newest, now));
        if counts {
            refused.in_row = if is_repeated { refused.in_row.saturating_add(1) } else { 1 };
        }
        let wait = match wait {
            RefusalWait::Said(wait) => Some(wait),
            RefusalWait::Unsaid => counts.then(|| backoff(refused.in_row)),
            RefusalWait::ByLimit => None,
        };
        if let Some(wait) = wait {
            let until = now + wait.min(rates.rules.longest_wait);
            if refused.until < until {
                (refused.until, refused.reason) = (until, reason.clone());
            }
            refused.condition.held_back(rates, refused.until, now);
        }
        self.by_scope.insert(calls.clone(), refused);
        true
    }

    /// Whether a call with these labels may be made. Of several reasons against it, returns the one that ends last.
    pub(crate) fn gate(&self, call: &CallScope, now: ClusterTime) -> Gate {
        self.matching(call).fold(Gate::Open, |gate, (calls, refused)| gate.and(refused.gate(&calls, now)))
    }

    /// The scopes to which a call with these labels belongs, as far as their permits are rationed.
    pub(crate) fn rationed(&self, call: &CallScope, now: ClusterTime) -> impl Iterator<Item = CallScope> {
        let is_paced = move |refused: &RefusedScope| {
            refused.condition.pace.as_ref().is_some_and(|pace| !pace.is_over(now))
        };
        self.matching(call).filter(move |(_, refused)| is_paced(refused)).map(|(calls, _)| calls)
    }

    /// The scopes to which a call with these labels belongs.
    pub(crate) fn of_call(&self, call: &CallScope) -> Vec<CallScope> {
        self.matching(call).map(|(calls, _)| calls).collect()
    }

    /// A call with these labels was granted. Scopes of which nothing matters any more are forgotten.
    pub(crate) fn granted(
        &mut self,
        call: &CallScope,
        cost: u64,
        recovery: Nanos,
        (rules, now): (LogVersion, ClusterTime),
    ) {
        for calls in self.of_call(call) {
            let Some(refused) = self.by_scope.get_mut(&calls) else { continue };
            if refused.is_over(recovery, now) {
                self.by_scope.remove(&calls);
                continue;
            }
            let Condition { throughput, pace, .. } = &mut refused.condition;
            throughput.count(cost, (rules, now));
            pace.iter_mut().for_each(|pace| pace.spend(cost, now));
        }
        self.forget_shapes();
    }

    /// The call of a permit was never sent.
    pub(crate) fn not_sent(
        &mut self,
        call: &CallScope,
        cost: u64,
        granted_at: ClusterTime,
        now: ClusterTime,
    ) {
        for calls in self.of_call(call) {
            let Some(refused) = self.by_scope.get_mut(&calls) else { continue };
            let Condition { throughput, pace, .. } = &mut refused.condition;
            throughput.uncount(cost, granted_at, now);
            pace.iter_mut().for_each(|pace| pace.refund(cost, granted_at));
        }
    }

    /// An operator resumed the `key`; empty: the resource, whose earlier calls are ignored before they come here. Forgets what was
    /// refused with the keys that this affects. `newest` is the last permit that was granted.
    pub(crate) fn forget(&mut self, key: &Label, is_affected: impl Fn(&Label) -> bool, newest: PermitId) {
        if !key.is_empty() {
            *self.ignored_until.or_default(key) = newest.0;
        }
        self.remove_all(|calls, _| is_affected(&calls.key));
    }

    /// Forgets what was refused with keys that are gone.
    pub(crate) fn keep_keys(&mut self, keys: &[Label]) {
        self.ignored_until.retain(|key| keys.contains(key));
        self.remove_all(|calls, _| !calls.key.is_empty() && !keys.contains(&calls.key));
    }

    /// The calls that wait or are paced, those that wait longest first.
    pub(crate) fn describe(&self, now: ClusterTime) -> Vec<RefusedCalls> {
        let describe = |(calls, refused): (&CallScope, &RefusedScope)| {
            let (pause, pace) = (refused.pause(now), refused.condition.pace.as_ref());
            let pace = pace.filter(|_| pause.is_none()).and_then(|pace| pace.status(now));
            (pause.is_some() || pace.is_some()).then(|| RefusedCalls { calls: calls.clone(), pause, pace })
        };
        let mut described: Vec<_> = self.by_scope.iter().filter_map(describe).collect();
        described
            .sort_by_key(|refused| std::cmp::Reverse(refused.pause.as_ref().and_then(|pause| pause.left)));
        described.truncate(DESCRIBED_MAX);
        described
    }

    fn matching(&self, call: &CallScope) -> impl Iterator<Item = (CallScope, &RefusedScope)> {
        let scopes = self.shapes.iter().map(|shape| (call.in_shape(shape), shape));
        // A call without a label belongs to no scope that gives it.
        let scopes = scopes.filter(|(calls, shape)| calls.shape() == *shape);
        scopes.filter_map(|(calls, _)| self.by_scope.get(&calls).map(|refused| (calls, refused)))
    }

    /// A full table forgets the scopes that wait no more, with their paces: that is better than to hold all calls.
    fn has_room_for(&mut self, calls: &CallScope, now: ClusterTime) -> bool {
        if self.by_scope.contains_key(calls) {
            return true;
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
        self.forget_shapes();
    }

    fn forget_shapes(&mut self) {
        if self.is_empty() {
            self.shapes = CallShapes::default();
        }
    }
}

impl RefusedScope {
    fn gate(&self, calls: &CallScope, now: ClusterTime) -> Gate {
        let (key, of) = (&calls.key, || Some(Box::new(calls.clone())));
        if let Some(pause) = self.pause(now) {
            let opens_in = pause.left;
            return Gate::Shut {
                reason: DenialReason::Paused { key: key.clone(), pause: Box::new(pause), calls: of() },
                opens_in,
            };
        }
        let pace = self.condition.pace.as_ref().filter(|pace| !pace.wait(now).is_zero());
        pace.and_then(|pace| pace.status(now)).map_or(Gate::Open, |pace| {
            let (opens_in, pace) = (Some(pace.next_in), Box::new(pace));
            Gate::Shut { reason: DenialReason::Paced { key: key.clone(), pace, calls: of() }, opens_in }
        })
    }

    fn pause(&self, now: ClusterTime) -> Option<Pause> {
        let left = self.until.since(now);
        (!left.is_zero()).then(|| Pause { left: Some(left), reason: self.reason.clone() })
    }

    /// Whether none of it matters any more: the next refusal would be the first again.
    fn is_over(&self, recovery: Nanos, now: ClusterTime) -> bool {
        let Condition { pace, refused, .. } = &self.condition;
        self.until <= now
            && pace.as_ref().is_none_or(|pace| pace.is_over(now))
            && refused.is_none_or(|last| now.since(last) >= recovery)
    }
}

fn backoff(in_row: u32) -> Nanos {
    let doubled = 1u64.checked_shl(in_row.saturating_sub(1)).unwrap_or(u64::MAX);
    Nanos(SHORTEST_WAIT.0.saturating_mul(doubled)).min(LONGEST_WAIT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::FeedbackRules;

    #[test]
    fn only_scopes_that_still_wait_fill_the_table() {
        let (mut scopes, rules) = (RefusedScopes::default(), FeedbackRules::default());
        let mut refuse = |mailbox: usize, wait, now| {
            let calls =
                CallScope { subject: Label::new(&mailbox.to_string()).unwrap(), ..CallScope::default() };
            let rates = Rates { rules: &rules, by_limits: None };
            scopes.refused(&calls, rates, (None, wait, &Label::default()), (PermitId(1), now))
        };
        let (start, second) = (ClusterTime::default(), Nanos::from_secs(1));
        let waits = [RefusalWait::Said(second), RefusalWait::Unsaid];
        assert!((0..SCOPES_MAX).all(|mailbox| refuse(mailbox, waits[mailbox % 2], start)));
        assert!(!refuse(SCOPES_MAX, waits[0], start));
        assert!((SCOPES_MAX..2 * SCOPES_MAX).all(|mailbox| refuse(mailbox, waits[0], start + second)));
    }
}
