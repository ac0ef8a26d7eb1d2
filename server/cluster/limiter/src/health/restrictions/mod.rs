//! The table of a resource's paused or slowed calls. The limiter checks it with `gate` before it grants a
//! permit.
//!
//! Each entry covers a *group* of calls (a `CallScope`), such as all searches with the API key `blue`. A
//! group's *shape* says which labels it names, here the operation and the key. A group is held back by waits
//! that the vendor has stated, as in `Retry-After`, and by restrictions that the controller on the Raft
//! leader has inferred from failed calls.

mod restrict;
pub(super) mod scope;

use minicbor::{Decode, Encode};
use smallvec::SmallVec;

use self::scope::{RestrictedScope, StatedWait};
use super::Gate;
use crate::{
    call::CallLabels,
    collections::{CowMap, StaticDefault},
    model::{
        CallScope, CallShapes, ClusterTime, Label, PaceStatus, Pause, ProbedPause, RefusedCalls, Restriction,
    },
};

/// The maximum number of restricted groups of calls in a resource.
const GROUPS_MAX: usize = 1_000;

/// The maximum number of groups in status output. The groups with the longest waits are shown.
const DESCRIBED_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Restrictions {
    /// The waits and restrictions of each group. The methods name a key `calls`, and its value `group`.
    #[n(0)]
    by_group: CowMap<CallScope, RestrictedScope>,
    /// The combinations of labels that the stored groups use. A lookup tries only these. The set is cleared
    /// when the table becomes empty.
    #[n(1)]
    shapes: CallShapes,
    /// How often an operator has resumed the resource or a key. A restriction that was proposed before a
    /// resume is ignored.
    #[n(2)]
    resumes: u64,
}

/// The labels by which groups match a call.
pub(crate) struct ScopedCall {
    pub labels: CallScope,
    pub endpoint: Label,
}

impl CallLabels<'_> {
    /// The result of `scope`, plus the endpoint. Restrictions (pauses and reduced rates after failures) match
    /// calls by both.
    pub(in crate::health) fn scope_with_endpoint(&self) -> ScopedCall {
        ScopedCall { labels: self.scope(), endpoint: self.endpoint_or_operation().clone() }
    }
}

impl ScopedCall {
    /// The groups with one of the `shapes` that contain the call. A group that names an operation matches by
    /// the call's operation and by its endpoint.
    pub(crate) fn groups(&self, shapes: CallShapes) -> SmallVec<CallScope, 2> {
        let mut groups = SmallVec::new();
        for shape in shapes.iter() {
            for operation in [&self.labels.operation, &self.endpoint] {
                // `in_shape` drops the labels that the shape does not name.
                let group = CallScope { operation: operation.clone(), ..self.labels.clone() }.in_shape(shape);
                if !groups.contains(&group) {
                    groups.push(group);
                }
            }
        }
        groups
    }
}

impl StaticDefault for Restrictions {
    fn static_default() -> &'static Restrictions {
        static DEFAULT: std::sync::LazyLock<Restrictions> = std::sync::LazyLock::new(Restrictions::default);
        &DEFAULT
    }
}

impl Restrictions {
    pub(crate) fn is_default(&self) -> bool {
        self.is_empty() && self.resumes == 0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_group.len() == 0
    }

    pub(crate) fn resumes(&self) -> u64 {
        self.resumes
    }

    pub(crate) fn shapes(&self) -> CallShapes {
        self.shapes
    }

    pub(crate) fn are_over(&self, now: ClusterTime) -> bool {
        self.by_group.iter().all(|(_, group)| group.is_over(now))
    }

    /// Pauses the group `calls` for a wait that the vendor has stated. Returns `false` if the table is full.
    pub(crate) fn impose_wait(&mut self, calls: &CallScope, wait: StatedWait, now: ClusterTime) -> bool {
        self.update_group(calls, now, |group| group.impose_wait(wait))
    }

    /// Sets one of the controller's restrictions, or ends it if `until` has passed. If the table is full, the
    /// restriction is dropped. That is acceptable, because the vendor has not asked for it.
    pub(crate) fn restrict(
        &mut self,
        calls: &CallScope,
        restriction: &Restriction,
        until: ClusterTime,
        now: ClusterTime,
    ) {
        self.update_group(calls, now, |group| group.restrict(restriction, until, now));
    }

    /// Whether the call may be made now. If several groups block it, returns the block that ends last.
    pub(crate) fn gate(&self, call: &ScopedCall, is_retry: bool, now: ClusterTime) -> Gate {
        let mut gate = Gate::Open;
        for (calls, group) in self.stored_groups_of(call) {
            gate = gate.and(group.gate(&calls, is_retry, now));
        }
        gate
    }

    /// The groups that contain the call, and whose calls compete for permits: at the controller's reduced
    /// rate, or in the ramp after a stated wait.
    pub(crate) fn paced(&self, call: &ScopedCall, now: ClusterTime) -> impl Iterator<Item = CallScope> {
        self.stored_groups_of(call).filter(move |(_, group)| group.is_paced(now)).map(|(calls, _)| calls)
    }

    /// The controller's pauses that cover the call.
    pub(crate) fn pauses(&self, call: &ScopedCall, now: ClusterTime) -> impl Iterator<Item = ProbedPause> {
        self.stored_groups_of(call).filter_map(move |(_, group)| group.probed_pause(now))
    }

    /// Whether the controller has reduced the rate of a group that contains the call. Unlike `paced`, this
    /// ignores ramps.
    pub(crate) fn has_reduced_rate(&self, call: &ScopedCall, now: ClusterTime) -> bool {
        self.stored_groups_of(call).any(|(_, group)| group.has_reduced_rate(now))
    }

    /// Whether a wait that the vendor states should delay only the call that received it, and not this whole
    /// group.
    pub(crate) fn has_own_waits(&self, calls: &CallScope, now: ClusterTime) -> bool {
        self.by_group.get(calls).is_some_and(|group| group.has_own_waits(now))
    }

    /// Counts a grant in each group that contains the call. Also removes such a group if nothing restricts it
    /// any more.
    pub(crate) fn record_grant(&mut self, call: &ScopedCall, cost: u64, now: ClusterTime) {
        self.update_groups_of(call, now, |group| group.record_grant(cost, now));
    }

    /// Gives the turn of a call that was never sent to the next call, in each group that contains it.
    pub(crate) fn refund_unsent(
        &mut self,
        call: &ScopedCall,
        cost: u64,
        granted_at: ClusterTime,
        now: ClusterTime,
    ) {
        self.update_groups_of(call, now, |group| group.refund_unsent(cost, granted_at));
    }

    /// Ends all waits and restrictions of the keys that an operator has resumed, and counts the resume.
    pub(crate) fn resume(&mut self, is_affected: impl Fn(&Label) -> bool) {
        self.resumes += 1;
        self.retain_mut(|calls, _| !is_affected(&calls.key));
    }

    /// Ends the controller's restrictions after an edit. The stated waits of the remaining `keys` stay.
    pub(crate) fn redefine(&mut self, keys: &[Label], now: ClusterTime) {
        self.retain_mut(|calls, group| {
            group.clear_controller_restrictions();
            let covers_all_keys = calls.key.is_empty();
            !group.is_over(now) && (covers_all_keys || keys.contains(&calls.key))
        });
    }

    /// The controller's restrictions that are in force, each with its calls and its end.
    pub(crate) fn in_force(&self, now: ClusterTime) -> Vec<(CallScope, Restriction, ClusterTime)> {
        let mut all = Vec::new();
        for (calls, group) in self.by_group.iter() {
            all.extend(
                group.restrictions(now).map(|(restriction, until)| (calls.clone(), restriction, until)),
            );
        }
        all
    }

    /// The pause of all calls with this key, as it applies to a call that is not a retry.
    pub(crate) fn pause_of_key(&self, key: &Label, now: ClusterTime) -> Option<Pause> {
        let is_retry = false;
        self.by_group.get(&CallScope::of_key(key.clone()))?.pause(is_retry, now)
    }

    /// The reduced rate of all calls with this key.
    pub(crate) fn pace_of_key(&self, key: &Label, now: ClusterTime) -> Option<PaceStatus> {
        self.by_group.get(&CallScope::of_key(key.clone()))?.pace(now)
    }

    /// The paused or slowed groups that are narrower than a key, longest wait first.
    pub(crate) fn describe(&self, now: ClusterTime) -> Vec<RefusedCalls> {
        let mut described = Vec::new();
        for (calls, group) in self.by_group.iter().filter(|(calls, _)| calls.is_narrow()) {
            // The pause of a broken endpoint delays only retries, so describe it as a retry would see it.
            let as_retry = group.probed_pause(now).is_some_and(|pause| pause.is_broken);
            let pause = group.pause(as_retry, now);
            let pace = if pause.is_none() { group.pace(now) } else { None };
            if pause.is_some() || pace.is_some() {
                described.push(RefusedCalls { calls: calls.clone(), pause, pace });
            }
        }
        described
            .sort_by_key(|refused| std::cmp::Reverse(refused.pause.as_ref().and_then(|pause| pause.left)));
        described.truncate(DESCRIBED_MAX);
        described
    }

    fn stored_groups_of(&self, call: &ScopedCall) -> impl Iterator<Item = (CallScope, &RestrictedScope)> {
        call.groups(self.shapes).into_iter().filter_map(|calls| {
            let group = self.by_group.get(&calls)?;
            Some((calls, group))
        })
    }

    fn update_groups_of(
        &mut self,
        call: &ScopedCall,
        now: ClusterTime,
        change: impl Fn(&mut RestrictedScope),
    ) {
        for calls in call.groups(self.shapes) {
            if self.by_group.contains_key(&calls) {
                self.update_group(&calls, now, &change);
            }
        }
    }

    /// Changes a group, and stores it only if a wait or restriction remains. Returns `false` if the table has
    /// no room for it.
    fn update_group(
        &mut self,
        calls: &CallScope,
        now: ClusterTime,
        change: impl FnOnce(&mut RestrictedScope),
    ) -> bool {
        // A group that is not stored is not restricted yet.
        let mut group = self.by_group.remove(calls).unwrap_or_default();
        change(&mut group);
        if self.by_group.len() >= GROUPS_MAX {
            self.retain_mut(|_, other| !other.is_over(now));
        }
        let has_room = self.by_group.len() < GROUPS_MAX;
        if has_room && !group.is_over(now) {
            self.shapes.add(calls.shape());
            self.by_group.insert(calls.clone(), group);
        }
        self.forget_shapes_if_empty();
        has_room
    }

    /// Keeps the groups for which `keep` returns `true`, with any changes that it makes to them.
    fn retain_mut(&mut self, keep: impl Fn(&CallScope, &mut RestrictedScope) -> bool) {
        for (calls, group) in std::mem::take(&mut self.by_group).iter() {
            let mut group = group.clone();
            if keep(calls, &mut group) {
                self.by_group.insert(calls.clone(), group);
            }
        }
        self.forget_shapes_if_empty();
    }

    fn forget_shapes_if_empty(&mut self) {
        if self.is_empty() {
            self.shapes = CallShapes::default();
        }
    }
}
