//! Tells one broken *action* (operation or endpoint) from an outage. Only the replay of log version 5 uses
//! this.
//!
//! Both begin with failures in a row. But if `/contacts` succeeded last and only `/search` has failed since,
//! the vendor is probably up, and its circuit opens later. Once `/contacts` fails too, that evidence is
//! dropped.

use minicbor::{Decode, Encode};

use crate::{
    collections::SmallMap,
    model::{CallOutcome, Label},
};

/// A circuit needs this many times as many failures in a row if they are all of one operation or endpoint,
/// and the vendor has last served another. In an outage, a call to that other one fails long before.
pub(crate) const PATIENCE: u32 = 3;

/// An operation or endpoint is broken after this many failures without a success, of at least this many
/// different calls.
const BROKEN_FAILURES: u32 = 10;
const BROKEN_FIRST_TRIES: u32 = 3;

/// The capacity of `streaks`. One more failing action clears the table.
const STREAKS_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct FailingActions {
    /// The operation or endpoint of the last success. Empty once that one has failed too.
    #[n(0)]
    last_served: Label,
    /// The action of all failures since that success, or an empty label before the first failure. `None` if
    /// several actions have failed, or if `last_served` is empty.
    #[n(1)]
    failing: Option<Label>,
    /// For each operation or endpoint: its failures since its last success, and how many of them were first
    /// tries.
    #[n(2)]
    streaks: SmallMap<Label, (u32, u32)>,
}

impl FailingActions {
    pub fn is_empty(&self) -> bool {
        *self == FailingActions::default()
    }

    /// Records the outcome of a call. An empty `action` means that the call named none.
    pub fn note(&mut self, action: &Label, outcome: CallOutcome, is_retry: bool) {
        match outcome.succeeded() {
            // The outcome is neither a success nor a failure.
            None => {}
            Some(true) => {
                // Nothing has failed since this success. A success without an action is no evidence, so
                // `failing` is `None`.
                (self.last_served, self.failing) =
                    (action.clone(), (!action.is_empty()).then(Label::default));
                self.streaks.retain(|other| other != action);
            }
            // The action that last worked has failed too, or may have. So this can be an outage.
            Some(false) if action.is_empty() || *action == self.last_served => {
                *self = FailingActions::default()
            }
            Some(false) => {
                // `failing` names this action if no other has failed since the success, and is otherwise
                // `None`.
                self.failing = self
                    .failing
                    .take()
                    .filter(|earlier| earlier.is_empty() || earlier == action)
                    .map(|_| action.clone());
                if self.streaks.get(action).is_none() && self.streaks.iter().count() >= STREAKS_MAX {
                    self.streaks = SmallMap::default();
                }
                let (failures, first_tries) = self.streaks.or_default(action);
                (*failures, *first_tries) =
                    (failures.saturating_add(1), first_tries.saturating_add((!is_retry).into()));
            }
        }
    }

    /// Whether all failures since the last success are of this operation or endpoint, and that success was of
    /// another.
    pub fn fails_alone(&self, action: &Label) -> bool {
        !action.is_empty() && self.failing.as_ref() == Some(action)
    }

    /// Whether the vendor keeps failing the calls of this operation or endpoint, while it serves another.
    pub fn is_broken(&self, action: &Label) -> bool {
        let streak = self.streaks.get(action).filter(|_| !self.last_served.is_empty());
        streak.is_some_and(|(_, (failures, first_tries))| {
            *failures >= BROKEN_FAILURES && *first_tries >= BROKEN_FIRST_TRIES
        })
    }
}
