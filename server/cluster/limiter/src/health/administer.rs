//! Operator commands that pause and resume resources and set key states. They do not change permits, counted
//! use or the stored definition.
//!
//! Each command names one of the resource's vendor API keys, or an empty key for the whole resource.

use minicbor::{Decode, Encode};

use super::Health;
use crate::{
    Limiter,
    apply::{Events, LogPoint},
    catalog::{Resources, TemplateEvent},
    limits::{Limits, request},
    model::{
        CommandError, CommandResult, KeyState, Label, LogVersion, Nanos, Pause, PauseResource, ResourceName,
        ResumeResource, SetKeyState, Violation,
    },
    resource::ResourceState,
};

/// An operator's action on a template, which applies to all its instances.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum OperatorAction {
    #[n(0)]
    Pause(#[n(0)] Pause),
    #[n(1)]
    Resume,
    #[n(2)]
    SetKeyState(#[n(0)] KeyState),
    /// Pauses a key, except in instances that have paused it for longer.
    #[n(3)]
    PauseKeyUnlessLonger(#[n(0)] Pause),
}

impl Limiter {
    pub(crate) fn pause(&mut self, command: &PauseResource) -> CommandResult {
        check_pause_duration(command.pause.left).map_err(CommandError::Invalid)?;
        let PauseResource { resource: name, key, pause, .. } = command;
        let now = self.now.cluster;
        let never_shortens =
            command.never_shorten && self.log_version >= LogVersion::PAUSES_CAN_REFUSE_TO_SHORTEN;
        if never_shortens {
            command.check(&self.stored_resource(name)?)?;
        }
        // A call in flight may find the balance spent just after an operator has paused the resource.
        let yields = self.log_version >= LogVersion::RESETS_END_BALANCE_PAUSES
            && pause.reason.as_str().starts_with(Pause::SPENT_BALANCE);
        let state = resource_with_key(&mut self.resources, name, key)?;
        // A template and its instances store their pauses of a key in the same place.
        if never_shortens && !key.is_empty() {
            state.health.availability.pause_unless_longer(key, pause, now);
            return self.finish_operator_action(
                name,
                key,
                OperatorAction::PauseKeyUnlessLonger(pause.clone()),
            );
        }
        if !(yields && state.health.availability.has_own_pause(key, now)) {
            state.health.availability.pause(key, pause, now);
        }
        self.finish_operator_action(name, key, OperatorAction::Pause(pause.clone()))
    }

    /// Ends a pause, and records the circuit breakers that close as a result.
    pub(crate) fn resume(&mut self, command: &ResumeResource) -> CommandResult {
        let name = &command.resource;
        let key = &command.key;
        let at = self.log_point();
        // Only a command for the whole resource can also resume all its keys.
        let all_keys = command.all_keys && key.is_empty();

        let state = resource_with_key(&mut self.resources, name, key)?;
        state.health.resume(&mut state.limits, key, all_keys, at, &mut self.events);
        self.finish_operator_action(name, key, OperatorAction::Resume)
    }

    pub(crate) fn set_key_state(&mut self, command: &SetKeyState) -> CommandResult {
        if command.key.is_empty() {
            return Err(CommandError::Invalid(Violation::new("key", "is required")));
        }
        let state = resource_with_key(&mut self.resources, &command.resource, &command.key)?;
        state.health.availability.set_state(&command.key, command.state);
        self.finish_operator_action(
            &command.resource,
            &command.key,
            OperatorAction::SetKeyState(command.state),
        )
    }

    /// Returns the changed resource as the command's result. If the resource is a template, also queues the
    /// action for its instances.
    fn finish_operator_action(
        &mut self,
        name: &ResourceName,
        key: &Label,
        action: OperatorAction,
    ) -> CommandResult {
        if name.is_template() {
            self.queue_template_change(name, TemplateEvent::OperatorAction(key.clone(), action));
        }
        self.stored_outcome(name)
    }
}

impl Health {
    /// Repeats an operator's action on a template for this instance.
    pub(crate) fn follow_template(
        &mut self,
        limits: &mut Limits,
        key: &Label,
        action: &OperatorAction,
        at: LogPoint,
        events: &mut Events,
    ) {
        let now = at.now.cluster;
        match action {
            OperatorAction::Pause(pause) if key.is_empty() => {
                self.availability.pause_with_template(pause, now)
            }
            OperatorAction::Pause(pause) => self.availability.pause(key, pause, now),
            OperatorAction::PauseKeyUnlessLonger(pause) => {
                self.availability.pause_unless_longer(key, pause, now)
            }
            OperatorAction::SetKeyState(state) => self.availability.set_state(key, *state),
            OperatorAction::Resume => {
                // Preserve a pause that an operator set on this instance itself, which `resume` would clear.
                let own_pause = self.availability.take_own_pause();
                let all_keys = key.is_empty();
                self.resume(limits, key, all_keys, at, events);
                self.availability.restore_own_pause(own_pause);
            }
        }
    }

    /// Forgets the vendor's responses, because an operator resets limits. Operators' pauses stay.
    pub(crate) fn reset(&mut self, limits: &mut Limits, at: LogPoint, events: &mut Events) {
        let availability = self.availability.clone();
        let all_keys = true;
        self.resume(limits, &Label::default(), all_keys, at, events);
        self.availability = availability;
        self.availability.end_vendor_pauses();
        if at.log_version >= LogVersion::RESETS_END_BALANCE_PAUSES {
            self.availability.end_balance_pauses();
        }
    }

    /// Ends the pauses of the key, or of the whole resource if `key` is empty, and forgets the vendor's
    /// responses to all permits so far. With `all_keys`, the vendor's pauses and reduced rates end for every
    /// key.
    fn resume(
        &mut self,
        limits: &mut Limits,
        key: &Label,
        all_keys: bool,
        at: LogPoint,
        events: &mut Events,
    ) {
        let LogPoint { now, log_version, last_granted } = at;
        let is_affected = |other: &Label| all_keys || other == key;
        let name = &limits.definition().name;
        events.circuit_changes.extend(self.conditions.forget(name, is_affected, last_granted, now.cluster));
        if log_version >= LogVersion::REFUSALS_DELAY_ONLY_SIMILAR_CALLS {
            self.legacy_refused.forget(key, is_affected, last_granted);
        }
        if log_version >= LogVersion::CONTROLLER_RESTRICTS {
            self.restrictions.resume(is_affected);
        }
        limits.resume(key, is_affected, at);

        self.availability.resume(key);
        if all_keys {
            self.availability.end_vendor_pauses_of_keys();
        }
    }
}

/// Looks up the resource of an operator command for modification, and checks that it has the key.
fn resource_with_key<'a>(
    resources: &'a mut Resources,
    name: &ResourceName,
    key: &Label,
) -> Result<&'a mut ResourceState, CommandError> {
    let position = resources.find(name).ok_or(CommandError::ResourceNotFound)?;
    request::check_key(resources.at(position).definition(), key).map_err(CommandError::Invalid)?;
    Ok(resources.at_mut(position))
}

/// Checks the duration of a pause. `None` means until it is resumed, and is always valid.
fn check_pause_duration(length: Option<Nanos>) -> Result<(), Violation> {
    let least = Pause::SHORTEST;
    let most = Pause::LONGEST;
    if let Some(length) = length
        && !(least..=most).contains(&length)
    {
        return Err(Violation::new("duration", format!("must be {least} to {most}, not {length}")));
    }
    Ok(())
}
