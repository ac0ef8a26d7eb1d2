//! The result of checking a key's state, pauses, circuit breakers or reduced rates before a grant.

use crate::model::{DenialReason, Label, Nanos, Pause};

/// Whether a key may be used at all, regardless of its limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    /// The key may be used now.
    Open,
    /// The key may not be used for `opens_in`, or until an operator intervenes if `opens_in` is `None`.
    Shut { reason: DenialReason, opens_in: Option<Nanos> },
}

impl Gate {
    pub(super) fn paused(key: Label, pause: Pause) -> Gate {
        let opens_in = pause.left;
        Gate::Shut { reason: DenialReason::Paused { key, pause: Box::new(pause), calls: None }, opens_in }
    }

    /// Combines two checks of whether a key may be used. Returns the one that blocks the key for longer, or
    /// `self` on a tie.
    pub(crate) fn and(self, other: Gate) -> Gate {
        match (&self, &other) {
            (_, Gate::Open) | (Gate::Shut { opens_in: None, .. }, _) => self,
            (Gate::Shut { opens_in: Some(own_wait), .. }, Gate::Shut { opens_in: Some(other_wait), .. })
                if own_wait >= other_wait =>
            {
                self
            }
            _ => other,
        }
    }
}
