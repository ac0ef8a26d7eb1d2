//! Operator commands that pause and resume resources and set key states. They do not change permits, counted
//! use or the stored definition.
//!
//! Each command names one of the resource's vendor API keys, or an empty key for the whole resource.

use crate::{
    Limiter,
    catalog::{OperatorAction, TemplateEvent},
    limits::request,
    model::{
        CommandError, CommandResult, Label, LogVersion, Nanos, Pause, PauseResource, PermitId, ResourceName,
        ResumeResource, SetKeyState, Violation,
    },
    resource::ResourceState,
};

impl Limiter {
    pub(crate) fn pause(&mut self, command: &PauseResource) -> CommandResult {
        check_pause_duration(command.pause.left).map_err(CommandError::Invalid)?;
        let now = self.now.cluster;
        // A call in flight may find the balance spent just after an operator has paused the resource.
        let yields = self.log_version >= LogVersion::RESETS_END_BALANCE_PAUSES
            && command.pause.reason.as_str().starts_with(Pause::SPENT_BALANCE);
        let state = self.resource_for_operator_action(&command.resource, &command.key)?;
        if !(yields && state.availability.has_own_pause(&command.key, now)) {
            state.availability.pause(&command.key, &command.pause, now);
        }
        self.finish_operator_action(
            &command.resource,
            &command.key,
            OperatorAction::Pause(command.pause.clone()),
        )
    }

    /// Ends a pause, and records the circuit breakers that close as a result.
    pub(crate) fn resume(&mut self, command: &ResumeResource) -> CommandResult {
        let name = &command.resource;
        let key = &command.key;
        let newest_permit = PermitId(self.permits_granted);
        let log_version = self.log_version;
        let now = self.now;
        // Only a command for the whole resource can also resume all its keys.
        let all_keys = command.all_keys && key.is_empty();

        let state = self.resource_for_operator_action(name, key)?;
        // This also forgets the vendor's responses to all permits up to `newest_permit`.
        let closed_circuits = state.resume(key, all_keys, newest_permit, log_version, now);
        self.note_circuit_changes(closed_circuits);
        self.finish_operator_action(name, key, OperatorAction::Resume)
    }

    pub(crate) fn set_key_state(&mut self, command: &SetKeyState) -> CommandResult {
        if command.key.is_empty() {
            return Err(CommandError::Invalid(Violation::new("key", "is required")));
        }
        let state = self.resource_for_operator_action(&command.resource, &command.key)?;
        state.availability.set_state(&command.key, command.state);
        self.finish_operator_action(
            &command.resource,
            &command.key,
            OperatorAction::SetKeyState(command.state),
        )
    }

    /// Looks up the resource of an operator command for modification, and checks that it has the key.
    fn resource_for_operator_action(
        &mut self,
        name: &ResourceName,
        key: &Label,
    ) -> Result<&mut ResourceState, CommandError> {
        let position = self.resources.find(name).ok_or(CommandError::ResourceNotFound)?;
        request::check_key(&self.resources.at(position).effective, key).map_err(CommandError::Invalid)?;
        Ok(self.resources.at_mut(position))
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
