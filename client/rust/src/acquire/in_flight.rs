//! Requests whose answer nobody may hear.

use crate::acquire::{give_back::give_back, request::Acquire};

/// Requests that are under way. If it is dropped before they are [`settled`](InFlight::settled), because the caller has given up, the
/// cluster may have granted them all the same: the answer is on its way, or lost with a connection.
pub(crate) struct InFlight<'a> {
    asked: &'a [Acquire],
    /// The number of the last try; 0: nothing was sent, or all is settled.
    tries: u32,
}

impl<'a> InFlight<'a> {
    /// Requests that are about to be sent.
    pub(crate) fn of(asked: &'a [Acquire]) -> InFlight<'a> {
        InFlight { asked, tries: 0 }
    }

    /// One whose outcome is unknown.
    pub(crate) fn after_unknown_outcome(asked: &'a Acquire) -> InFlight<'a> {
        InFlight { asked: std::slice::from_ref(asked), tries: asked.tries_before.max(1) }
    }

    /// A try is sent.
    pub(crate) fn sent(&mut self, try_number: u32) {
        self.tries = try_number;
    }

    /// There is an answer, or somebody who knows the request id goes on.
    pub(crate) fn settled(mut self) {
        self.tries = 0;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if self.tries == 0 {
            return;
        }
        // A caller that named the request may repeat it, and must then get its permit.
        for Acquire { client, request, .. } in self.asked.iter().filter(|asked| asked.keep.own_id) {
            give_back(client, request, self.tries);
        }
    }
}
