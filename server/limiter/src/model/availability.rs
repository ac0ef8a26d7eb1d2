//! Whether a resource and its keys may be used at all: pauses and key states that operators order, beside what the limits
//! allow.

use minicbor::{Decode, Encode};

use super::{Label, Nanos, PermitId, ResourceName};

/// Whether permits are granted with a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum KeyState {
    /// New permits use it.
    #[default]
    #[n(0)]
    Active,
    /// No new permit uses it. Permits that use it already stay valid, and can be renewed, until they end.
    #[n(1)]
    Draining,
    /// No new permit uses it, and none that uses it already can be renewed: the credential must not be used any more.
    #[n(2)]
    Disabled,
}

/// Nothing is granted for a while. Permits that were granted before stay valid.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Pause {
    /// How much longer; absent: until it is resumed.
    #[n(0)]
    pub left: Option<Nanos>,
    /// For people; may be empty.
    #[n(1)]
    pub reason: Label,
}

impl Pause {
    /// The shortest pause that can be ordered.
    pub const SHORTEST: Nanos = Nanos::from_millis(1);
    /// The longest with an end: as the longest period of a limit.
    pub const LONGEST: Nanos = Nanos::from_secs(400 * 24 * 3600);
}

/// A key that is not active, or is paused.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KeyStatus {
    /// Which.
    #[n(0)]
    pub key: Label,
    /// Whether permits are granted with it.
    #[n(1)]
    pub state: KeyState,
    /// While it is paused.
    #[n(2)]
    pub pause: Option<Pause>,
}

/// Pause a resource or one of its keys. Replaces an earlier pause of the same.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PauseResource {
    /// Which.
    #[n(0)]
    pub resource: ResourceName,
    /// Which of its keys; empty: the resource as a whole.
    #[n(1)]
    pub key: Label,
    /// How long from now and why.
    #[n(2)]
    pub pause: Pause,
}

/// End a pause before its time, and the pauses and paces that followed from the vendor's answers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ResumeResource {
    /// Which.
    #[n(0)]
    pub resource: ResourceName,
    /// Which of its keys; empty: the resource as a whole. The pauses that operators ordered of its keys stay.
    #[n(1)]
    pub key: Label,
    /// Without a key: also ends what followed from the vendor's answers for all keys. Not so in logs from before this field.
    #[cbor(n(2), default)]
    pub all_keys: bool,
}

/// Activate, drain or disable a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SetKeyState {
    /// Of which resource.
    #[n(0)]
    pub resource: ResourceName,
    /// Which key.
    #[n(1)]
    pub key: Label,
    /// From now on.
    #[n(2)]
    pub state: KeyState,
}

/// The permit, or the resource and key, with which a vendor was called.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CallTarget {
    /// A permit that is live: its key is meant, or without keys its resource.
    #[n(0)]
    With(#[n(0)] PermitId),
    /// A key of a resource; empty: the resource as a whole.
    #[n(1)]
    Of {
        /// The resource.
        #[n(0)]
        resource: ResourceName,
        /// The key.
        #[n(1)]
        key: Label,
    },
}
