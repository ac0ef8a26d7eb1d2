//! Whether a resource and its keys may be used: pauses and key states that operators set, and pauses that the
//! vendor requested.
//!
//! Pausing a template pauses all its instances.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use super::Gate;
use crate::{
    collections::StaticDefault,
    model::{ClusterTime, DenialReason, KeyState, KeyStatus, Label, Nanos, Pause, Resource, StoredResource},
};

/// The pauses and key states of a resource. An expired pause has no effect, but stays stored until the next
/// operator command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Availability {
    /// The pause that an operator set on the whole resource.
    #[n(0)]
    pause: Option<PausedUntil>,
    /// Keys that are paused or not active. A disabled key that was removed from the definition stays here
    /// while permits still use it.
    #[n(1)]
    keys: BTreeMap<Label, KeyAvailability>,
    /// The pause that the vendor requested, stored separately from the operator's pause. It always has an end
    /// time.
    #[n(2)]
    vendor_pause: Option<PausedUntil>,
    /// The pause that an instance has from its template. Resuming the template ends this pause, but not the
    /// instance's own.
    #[n(3)]
    template_pause: Option<PausedUntil>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct KeyAvailability {
    #[n(0)]
    state: KeyState,
    #[n(1)]
    pause: Option<PausedUntil>,
    #[n(2)]
    vendor_pause: Option<PausedUntil>,
}

/// A pause that ends at `until`. If `until` is `None`, the pause lasts until an operator resumes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PausedUntil {
    #[n(0)]
    until: Option<ClusterTime>,
    #[n(1)]
    reason: Label,
}

impl StaticDefault for Availability {
    fn static_default() -> &'static Availability {
        static DEFAULT: Availability =
            Availability { pause: None, keys: BTreeMap::new(), vendor_pause: None, template_pause: None };
        &DEFAULT
    }
}

impl Availability {
    /// Checks the key's state and pauses. An empty key stands for a resource without keys. If several pauses
    /// apply, returns the one that ends last.
    pub(crate) fn gate(&self, key: &Label, now: ClusterTime) -> Gate {
        if self.state(key) != KeyState::Active {
            return Gate::Shut { reason: DenialReason::KeyUnavailable, opens_in: None };
        }
        let resource_pause = longest_remaining(self.operator_pause(), &self.vendor_pause, now);
        let key_pause =
            self.keys.get(key).and_then(|of_key| longest_remaining(&of_key.pause, &of_key.vendor_pause, now));
        let whole_resource = Label::default();
        match (resource_pause, key_pause) {
            (Some(resource_pause), Some(key_pause)) if key_pause.outlasts(&resource_pause) => {
                Gate::paused(key.clone(), key_pause)
            }
            (Some(resource_pause), _) => Gate::paused(whole_resource, resource_pause),
            (None, Some(key_pause)) => Gate::paused(key.clone(), key_pause),
            (None, None) => Gate::Open,
        }
    }

    /// The remaining time of the vendor's pause for this key. Operator pauses are ignored.
    pub(crate) fn vendor_wait(&self, key: &Label, now: ClusterTime) -> Option<Nanos> {
        let key_pause = self.keys.get(key).map(|of_key| &of_key.vendor_pause);
        let pauses = key_pause.into_iter().chain([&self.vendor_pause]);
        pauses.filter_map(|pause| remaining(pause, now)?.left).max()
    }

    /// The key's state: active, draining or disabled.
    pub(crate) fn state(&self, key: &Label) -> KeyState {
        self.keys.get(key).map_or(KeyState::Active, |of_key| of_key.state)
    }

    /// Pauses the key from now on; an empty key means the resource as a whole.
    pub(crate) fn pause(&mut self, key: &Label, pause: &Pause, now: ClusterTime) {
        let until = pause.left.map(|left| now + left);
        self.set_pause(key, Some(PausedUntil { until, reason: pause.reason.clone() }));
    }

    /// Pauses the whole resource until `until`, unless an operator has paused it for longer.
    pub(crate) fn pause_at_least(
        &mut self,
        is_instance: bool,
        now: ClusterTime,
        until: ClusterTime,
        reason: Label,
    ) {
        // An instance stores this pause as its template's, so that resuming the template ends it too.
        let stored_pause = if is_instance { &mut self.template_pause } else { &mut self.pause };
        let reason = match &*stored_pause {
            Some(pause) if pause.until.is_none_or(|end| end >= until) => return,
            Some(pause) if pause.until > Some(now) => {
                // The new pause replaces a shorter one that is still in force, so show both reasons.
                let both = format!("{reason}; also paused by an operator: {}", pause.reason);
                // Trim the colon if the operator gave no reason. If the text is too long for a label, keep
                // the old reason.
                Label::new(both.trim_end_matches([':', ' '])).unwrap_or_else(|_| pause.reason.clone())
            }
            _ => reason,
        };
        *stored_pause = Some(PausedUntil { until: Some(until), reason });
    }

    /// Delays the end of every pause by `by`.
    pub(crate) fn postpone_pauses(&mut self, by: Nanos) {
        for pause in self.pauses_mut().flatten() {
            pause.until = pause.until.map(|until| until + by);
        }
    }

    /// Ends the operator's and the vendor's pause of the key, since an operator may override the vendor. An
    /// empty key means the whole resource.
    pub(crate) fn resume(&mut self, key: &Label) {
        self.set_pause(key, None);
        if key.is_empty() {
            self.vendor_pause = None;
            self.template_pause = None;
        } else {
            self.keys.entry(key.clone()).or_default().vendor_pause = None;
        }
        self.remove_defaults();
    }

    /// Whether a `pause` command is in force for the key. An empty key means the whole resource.
    pub(crate) fn has_own_pause(&self, key: &Label, now: ClusterTime) -> bool {
        remaining(self.commanded_pause(key), now).is_some()
    }

    /// The pause that an operator has set on the key of this resource itself. An empty key means the whole
    /// resource. `template` is the availability of an instance's template.
    pub(crate) fn own_pause(
        &self,
        key: &Label,
        template: Option<&Availability>,
        now: ClusterTime,
    ) -> Option<Pause> {
        let stored = self.commanded_pause(key);
        // An instance stores its template's pause of a key as a copy, in the place of its own.
        if !key.is_empty() && template.is_some_and(|template| template.commanded_pause(key) == stored) {
            return None;
        }
        remaining(stored, now).filter(|pause| !pause.reason.as_str().starts_with(Pause::SPENT_BALANCE))
    }

    /// Like [`pause`](Self::pause), but keeps an earlier pause that ends later, unless that is for a spent
    /// balance.
    pub(crate) fn pause_unless_longer(&mut self, key: &Label, pause: &Pause, now: ClusterTime) {
        let template = None;
        if !self.own_pause(key, template, now).is_some_and(|earlier| earlier.outlasts(pause)) {
            self.pause(key, pause, now);
        }
    }

    /// Ends the pauses that proxies have set because the vendor's balance was spent.
    pub(crate) fn end_balance_pauses(&mut self) {
        for pause in self.pauses_mut() {
            pause.take_if(|pause| pause.reason.as_str().starts_with(Pause::SPENT_BALANCE));
        }
        self.remove_defaults();
    }

    /// Ends all of the vendor's pauses.
    pub(crate) fn end_vendor_pauses(&mut self) {
        self.vendor_pause = None;
        self.end_vendor_pauses_of_keys();
    }

    /// Ends the vendor's pauses of individual keys. Operator pauses stay.
    pub(crate) fn end_vendor_pauses_of_keys(&mut self) {
        for of_key in self.keys.values_mut() {
            of_key.vendor_pause = None;
        }
        self.remove_defaults();
    }

    /// Pauses the key until `until` at the vendor's request, unless an existing vendor pause ends later. An
    /// empty key means the whole resource.
    pub(crate) fn pause_for_vendor(&mut self, key: &Label, until: ClusterTime, reason: &Label) {
        let vendor_pause = if key.is_empty() {
            &mut self.vendor_pause
        } else {
            &mut self.keys.entry(key.clone()).or_default().vendor_pause
        };
        if vendor_pause.as_ref().is_none_or(|earlier| earlier.until < Some(until)) {
            *vendor_pause = Some(PausedUntil { until: Some(until), reason: reason.clone() });
        }
    }

    pub(crate) fn set_state(&mut self, key: &Label, state: KeyState) {
        self.keys.entry(key.clone()).or_default().state = state;
        self.remove_defaults();
    }

    /// Drops the state of keys that the new definition removes. A disabled key stays disabled while permits
    /// use it, even if it is added again: otherwise those permits could be renewed. `keys_in_use` is only
    /// called if a disabled key is removed.
    pub(crate) fn redefine(
        &mut self,
        old: &Resource,
        new: &Resource,
        keys_in_use: impl FnOnce() -> BTreeSet<Label>,
    ) {
        let mut removed_while_disabled = Vec::new();
        for (key, availability) in std::mem::take(&mut self.keys) {
            if old.keys.contains(&key) && new.keys.contains(&key) {
                self.keys.insert(key, availability);
            } else if availability.state == KeyState::Disabled {
                removed_while_disabled.push(key);
            }
        }
        if removed_while_disabled.is_empty() {
            return;
        }

        let keys_in_use = keys_in_use();
        for key in removed_while_disabled {
            if keys_in_use.contains(&key) {
                self.keys.insert(key, KeyAvailability { state: KeyState::Disabled, ..Default::default() });
            }
        }
    }

    /// Returns the definition with its current pauses and key states. Keys are in definition order.
    pub(crate) fn describe(&self, resource: Resource, generation: u64, now: ClusterTime) -> StoredResource {
        let mut keys = Vec::new();
        for key in &resource.keys {
            let Some(of_key) = self.keys.get(key) else { continue };
            let pause = longest_remaining(&of_key.pause, &of_key.vendor_pause, now);
            if of_key.state != KeyState::Active || pause.is_some() {
                keys.push(KeyStatus { key: key.clone(), state: of_key.state, pause, own_pause: None });
            }
        }
        let pause = longest_remaining(self.operator_pause(), &self.vendor_pause, now);
        StoredResource { pause, keys, ..StoredResource::new(resource, generation) }
    }

    /// The pauses and key states with which an instance of this template begins.
    pub(crate) fn of_instance(&self) -> Availability {
        Availability { pause: None, template_pause: self.operator_pause().clone(), ..self.clone() }
    }

    /// Pauses an instance because its template was paused at the time `at`.
    pub(crate) fn pause_with_template(&mut self, pause: &Pause, at: ClusterTime) {
        self.template_pause =
            Some(PausedUntil { until: pause.left.map(|left| at + left), reason: pause.reason.clone() });
    }

    /// Adds the pause and the key states of the template that a resource joins. A key with a state of its own
    /// keeps it.
    pub(crate) fn inherit(&mut self, template: &Availability) {
        // An endless pause from a former template must go, because resuming that template would no longer end
        // it.
        self.drop_endless_template_pause();
        self.template_pause = later_ending(&self.template_pause, template.operator_pause()).clone();
        for (key, of_template) in &template.keys {
            self.keys.entry(key.clone()).or_insert_with(|| of_template.clone());
        }
    }

    /// Ends the template's pause if only an operator could end it.
    pub(crate) fn drop_endless_template_pause(&mut self) {
        self.template_pause.take_if(|pause| pause.until.is_none());
    }

    /// Removes and returns the pause that an operator set on the whole resource.
    pub(crate) fn take_own_pause(&mut self) -> Option<PausedUntil> {
        self.pause.take()
    }

    /// Reverses [`take_own_pause`](Self::take_own_pause).
    pub(crate) fn restore_own_pause(&mut self, pause: Option<PausedUntil>) {
        self.pause = pause;
    }

    /// A copy without the pauses that have ended.
    pub(crate) fn in_force(&self, now: ClusterTime) -> Availability {
        let mut copy = self.clone();
        for pause in copy.pauses_mut().filter(|pause| remaining(pause, now).is_none()) {
            *pause = None;
        }
        copy.remove_defaults();
        copy
    }

    fn pauses_mut(&mut self) -> impl Iterator<Item = &mut Option<PausedUntil>> {
        let of_keys = self.keys.values_mut().flat_map(|of_key| [&mut of_key.pause, &mut of_key.vendor_pause]);
        of_keys.chain([&mut self.pause, &mut self.vendor_pause, &mut self.template_pause])
    }

    /// The operator's pause of the whole resource or of its template, whichever ends later.
    fn operator_pause(&self) -> &Option<PausedUntil> {
        later_ending(&self.pause, &self.template_pause)
    }

    /// The pause that the last `pause` command for the key has stored. An empty key means the whole resource.
    fn commanded_pause(&self, key: &Label) -> &Option<PausedUntil> {
        if key.is_empty() { &self.pause } else { self.keys.get(key).map_or(&None, |of_key| &of_key.pause) }
    }

    fn set_pause(&mut self, key: &Label, pause: Option<PausedUntil>) {
        if key.is_empty() {
            self.pause = pause;
        } else {
            self.keys.entry(key.clone()).or_default().pause = pause;
        }
        self.remove_defaults();
    }

    /// Removes the entries of keys that are active and have no pause, because a missing entry means the same.
    fn remove_defaults(&mut self) {
        self.keys.retain(|_, of_key| *of_key != KeyAvailability::default());
    }
}

/// Returns the pause that ends later, or `first` if both end together.
fn later_ending<'a>(
    first: &'a Option<PausedUntil>,
    other: &'a Option<PausedUntil>,
) -> &'a Option<PausedUntil> {
    // Order the pauses by their end: no pause first, then pauses with an end time, then endless pauses.
    let end = |pause: &Option<PausedUntil>| pause.as_ref().map(|pause| (pause.until.is_none(), pause.until));
    if end(other) > end(first) { other } else { first }
}

/// Returns the operator's or the vendor's pause, whichever ends later.
fn longest_remaining(
    by_operator: &Option<PausedUntil>,
    by_vendor: &Option<PausedUntil>,
    now: ClusterTime,
) -> Option<Pause> {
    match (remaining(by_operator, now), remaining(by_vendor, now)) {
        (Some(by_operator), Some(by_vendor)) if by_vendor.outlasts(&by_operator) => Some(by_vendor),
        (by_operator, by_vendor) => by_operator.or(by_vendor),
    }
}

/// Returns the pause with its remaining time, or `None` if it has ended.
fn remaining(pause: &Option<PausedUntil>, now: ClusterTime) -> Option<Pause> {
    let PausedUntil { until, reason } = pause.as_ref()?;
    let left = until.map(|until| until.since(now));
    if left == Some(Nanos::ZERO) {
        return None;
    }
    Some(Pause { left, reason: reason.clone() })
}
