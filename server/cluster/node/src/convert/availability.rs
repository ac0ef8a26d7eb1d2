//! Parses requests that pause and resume resources, or change the states of keys.
//!
//! To pause or resume, an empty key stands for the whole resource. Each parser collects
//! its errors in `Fields`: an invalid field yields `None`, and `finish` then returns all errors.

use tollgate_definitions::{
    message::{Fields, Invalid},
    text::visible,
};
use tollgate_limiter::{
    Command, KeyState, Label, LimitName, Pause, PauseResource, ResetResource, ResourceName, ResumeResource,
    SetKeyState,
};
use tollgate_proto::v1;

const KEY_STATES: &str = "KEY_STATE_ACTIVE, KEY_STATE_DRAINING or KEY_STATE_DISABLED";

/// Parses and validates a `PauseResource` request.
pub fn pause_command(request: &v1::PauseResourceRequest) -> Result<PauseResource, Invalid> {
    let mut fields = Fields::default();
    let resource = fields.name("name", ResourceName::or_template(&visible(&request.name)));
    let key = fields.name("key", Label::new(&visible(&request.key)));
    // Without a duration, the pause lasts until an operator ends it.
    let duration = fields.span_within("duration", request.duration, Pause::SHORTEST..=Pause::LONGEST);
    let reason = fields.name("reason", Label::new(&visible(&request.reason)));

    let (Some(resource), Some(key), Some(reason)) = (resource, key, reason) else {
        return fields.finish(None);
    };
    let pause = Pause { left: duration, reason };
    fields.finish(Some(PauseResource { resource, key, pause, never_shorten: request.never_shorten }))
}

/// Parses and validates a `ResumeResource` request.
pub fn resume_command(request: &v1::ResumeResourceRequest) -> Result<Command, Invalid> {
    let mut fields = Fields::default();
    let resource = fields.name("name", ResourceName::or_template(&visible(&request.name)));
    let key = fields.name("key", Label::new(&visible(&request.key)));

    let (resource, key) = fields.finish(resource.zip(key))?;
    Ok(Command::ResumeResource(ResumeResource { resource, key, all_keys: request.key.is_empty() }))
}

/// Parses and validates a `ResetResource` request, or with `used` a `SetLimitUsage` request.
pub fn reset_command(request: &v1::ResetResourceRequest, used: Option<u64>) -> Result<Command, Invalid> {
    let mut fields = Fields::default();
    let resource = fields.name("name", ResourceName::or_template(&visible(&request.name)));
    let limit = match request.limit.as_str() {
        "" if used.is_none() => Some(None),
        limit => fields.name("limit", LimitName::new(&visible(limit))).map(Some),
    };

    let (resource, limit) = fields.finish(resource.zip(limit))?;
    Ok(Command::ResetResource(ResetResource { resource, limit, used }))
}

/// Parses and validates a `SetKeyState` request.
pub fn key_state_command(request: &v1::SetKeyStateRequest) -> Result<Command, Invalid> {
    let mut fields = Fields::default();
    let resource = fields.name("name", ResourceName::or_template(&visible(&request.name)));
    let key = match request.key.as_str() {
        "" => {
            fields.reject("key", "is required");
            None
        }
        key => fields.name("key", Label::new(&visible(key))),
    };
    let state = fields.variant("state", request.state, KEY_STATES).and_then(|state| match state {
        v1::KeyState::Unspecified => {
            fields.reject("state", format_args!("is required: {KEY_STATES}"));
            None
        }
        v1::KeyState::Active => Some(KeyState::Active),
        v1::KeyState::Draining => Some(KeyState::Draining),
        v1::KeyState::Disabled => Some(KeyState::Disabled),
    });

    let (Some(resource), Some(key), Some(state)) = (resource, key, state) else { return fields.finish(None) };
    fields.finish(Some(Command::SetKeyState(SetKeyState { resource, key, state })))
}
