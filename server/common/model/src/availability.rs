//! Pauses and key states, with which operators stop the use of a resource or a key regardless of its limits.

use minicbor::{Decode, Encode};

use super::{CommandError, Label, LimitName, Nanos, PermitId, ResourceName, StoredResource};

/// Whether permits can use a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum KeyState {
    /// New permits can use the key.
    #[default]
    #[n(0)]
    Active,
    /// New permits cannot use the key. Its existing permits stay valid and can be renewed.
    #[n(1)]
    Draining,
    /// The credential must not be used any more: new permits cannot use the key, and its existing permits
    /// cannot be renewed.
    #[n(2)]
    Disabled,
}

/// A period in which no permits are granted. Permits that were granted earlier stay valid.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Pause {
    /// The remaining time of the pause. `None`: the pause lasts until an operator ends it.
    #[n(0)]
    pub left: Option<Nanos>,
    /// A human-readable reason for the pause. May be empty.
    #[n(1)]
    pub reason: Label,
}

impl Pause {
    /// How the reason of a proxy's pause for spent credits begins. Logs and stores hold these words, so they
    /// must not change.
    pub const SPENT_BALANCE: &str = "the balance is spent: pay, then";

    /// The minimum duration of a pause.
    pub const SHORTEST: Nanos = Nanos::from_millis(1);
    /// The maximum duration of a timed pause. Equal to the longest period of a limit.
    pub const LONGEST: Nanos = Nanos::from_secs(400 * 24 * 3600);

    /// Whether this pause ends after the other.
    pub fn outlasts(&self, other: &Pause) -> bool {
        match (self.left, other.left) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(left), Some(other)) => left > other,
        }
    }
}

/// A key that is not active, or is paused.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KeyStatus {
    /// The name of the key.
    #[n(0)]
    pub key: Label,
    /// Whether permits can use the key.
    #[n(1)]
    pub state: KeyState,
    /// Set while the key is paused.
    #[n(2)]
    pub pause: Option<Pause>,
    /// The pause that an operator has set on the key of this resource itself.
    #[n(3)]
    pub own_pause: Option<Pause>,
}

/// Pause a resource or one of its keys. Replaces an earlier pause of that resource or key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PauseResource {
    /// The resource to pause.
    #[n(0)]
    pub resource: ResourceName,
    /// The key to pause. If empty, the whole resource is paused.
    #[n(1)]
    pub key: Label,
    /// The duration of the pause, counted from now, and its reason.
    #[n(2)]
    pub pause: Pause,
    /// Fail instead of replacing an operator's pause that ends later.
    #[cbor(n(3), default, skip_if = "std::ops::Not::not")]
    pub never_shorten: bool,
}

impl PauseResource {
    /// A command that replaces any earlier pause.
    pub fn new(resource: ResourceName, key: Label, pause: Pause) -> PauseResource {
        PauseResource { resource, key, pause, never_shorten: false }
    }

    /// Checks `never_shorten` against the present state of the resource.
    ///
    /// # Errors
    ///
    /// Fails with the operator's pause that the command would shorten.
    pub fn check(&self, stored: &StoredResource) -> Result<(), CommandError> {
        let own_pause = if self.key.is_empty() {
            stored.own_pause.as_deref()
        } else {
            stored
                .keys
                .iter()
                .find(|status| status.key == self.key)
                .and_then(|status| status.own_pause.as_ref())
        };
        match own_pause {
            Some(own) if self.never_shorten && own.outlasts(&self.pause) => {
                Err(CommandError::PausedForLonger(own.clone()))
            }
            _ => Ok(()),
        }
    }
}

/// End a pause early. Also ends the pauses and reduced rates that the vendor's responses caused.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ResumeResource {
    /// The resource to resume.
    #[n(0)]
    pub resource: ResourceName,
    /// The key to resume. If empty, the whole resource is resumed, but keys that an operator paused stay
    /// paused.
    #[n(1)]
    pub key: Label,
    /// If `key` is empty, also ends the pauses and reduced rates that the vendor's responses caused for
    /// individual keys. False in log entries that predate this field.
    #[cbor(n(2), default)]
    pub all_keys: bool,
}

/// Make rate limits unused again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ResetResource {
    /// The resource, which must be no template.
    #[n(0)]
    pub resource: ResourceName,
    /// The limit to reset. `None` stands for all rate limits.
    #[n(1)]
    pub limit: Option<LimitName>,
    /// The use with which `limit` begins anew.
    #[n(2)]
    pub used: Option<u64>,
}

/// Activate, drain or disable a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SetKeyState {
    /// The resource that has the key.
    #[n(0)]
    pub resource: ResourceName,
    /// The key to change.
    #[n(1)]
    pub key: Label,
    /// The new state of the key.
    #[n(2)]
    pub state: KeyState,
}

/// The permit, or the resource and key, with which a vendor was called.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CallTarget {
    /// The permit with which the call was made. It must not have ended. The target is the permit's key, or
    /// the permit's resource if the resource has no keys.
    #[n(0)]
    Permit(#[n(0)] PermitId),
    /// An explicitly named resource and key.
    #[n(1)]
    Resource {
        /// The resource that was called.
        #[n(0)]
        resource: ResourceName,
        /// The key that was used. If empty, the whole resource is meant.
        #[n(1)]
        key: Label,
    },
}
