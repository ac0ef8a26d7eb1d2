//! Pauses and the states of keys, as messages.

use tollgate_model::{KeyState, KeyStatus, Pause};
use tollgate_proto::v1;

use super::duration;

/// A pause that is in force.
pub fn pause(pause: Pause) -> v1::Pause {
    v1::Pause { left: pause.left.map(duration), reason: pause.reason.to_string() }
}

/// The state of a key that an operator set.
pub fn key_status(status: KeyStatus) -> v1::KeyStatus {
    let state = match status.state {
        KeyState::Active => v1::KeyState::Active,
        KeyState::Draining => v1::KeyState::Draining,
        KeyState::Disabled => v1::KeyState::Disabled,
    };
    v1::KeyStatus {
        key: status.key.to_string(),
        state: state.into(),
        pause: status.pause.map(pause),
        own_pause: status.own_pause.map(pause),
    }
}
