//! Updates a resource's health when the catalog redefines, instantiates, removes or restores it.

use std::collections::BTreeSet;

use super::{Availability, Health};
use crate::{
    collections::LazyDefault,
    model::{ClusterTime, Label, Nanos, Resource},
};

const RESTORE_PAUSE_REASON: &str = "restored from a backup: later use is unknown";

impl Health {
    /// Drops what does not apply to the definition `new`. A disabled key that is removed stays disabled while
    /// it is among the `keys_in_use`.
    pub(crate) fn redefine(
        &mut self,
        old: &Resource,
        new: &Resource,
        keys_in_use: impl FnOnce() -> BTreeSet<Label>,
        now: ClusterTime,
    ) {
        self.conditions.redefine(old, new);
        if let Some(refused) = self.legacy_refused.get_mut() {
            refused.keep_keys(&new.keys);
        }
        if let Some(restrictions) = self.restrictions.get_mut() {
            restrictions.redefine(&new.keys, now);
        }
        if let Some(availability) = self.availability.get_mut() {
            availability.redefine(old, new, keys_in_use);
        }
    }

    /// The health with which an instance of this template begins.
    pub(crate) fn of_instance(&self) -> Health {
        Health { availability: LazyDefault::new(self.availability.of_instance()), ..self.clone() }
    }

    /// Adds the pause and the key states of a template that the resource joins.
    pub(crate) fn join_template(&mut self, template: &Health) {
        let mut availability = Availability::clone(&self.availability);
        availability.inherit(&template.availability);
        self.availability = LazyDefault::new(availability);
    }

    /// Resuming the template will no longer affect the resource, so an inherited pause is kept only if it has
    /// an end time.
    pub(crate) fn leave_template(&mut self) {
        if let Some(availability) = self.availability.get_mut() {
            availability.drop_endless_template_pause();
        }
    }

    /// Whether this instance has only the pauses and key states of its template, and all effects of the
    /// vendor's responses have ended.
    pub(crate) fn is_idle(&self, definition: &Resource, template: &Health, now: ClusterTime) -> bool {
        self.conditions.are_forgotten(definition, now)
            && self.legacy_refused.are_forgotten(definition.feedback.pace_recovery, now)
            && self.restrictions.are_over(now)
            && self.availability.in_force(now) == template.availability.of_instance().in_force(now)
    }

    /// Adapts a restored resource to a cluster whose clock is `clock_lead` ahead of the backup's. Lets no
    /// call pass for the time `closed_for`.
    pub(crate) fn on_restore(
        &mut self,
        clock_lead: Nanos,
        closed_for: Nanos,
        is_instance: bool,
        now: ClusterTime,
    ) {
        // The stored pauses keep their remaining time.
        self.availability.postpone_pauses(clock_lead);
        if !closed_for.is_zero() {
            let reason = Label::new(RESTORE_PAUSE_REASON).expect("it is a label");
            self.availability.pause_at_least(is_instance, now, now + closed_for, reason);
        }
    }
}
