//! The requests that may wait and have no reply yet, counted by team.

use std::collections::{BTreeMap, btree_map::Entry};

use tollgate_limiter::TokenId;
use tollgate_queue::WaiterId;

use super::super::call::CallNumber;

/// Each with its id in the queue while it is in it, and its team.
#[derive(Default)]
pub(super) struct OpenRequests {
    by_number: BTreeMap<CallNumber, (Option<WaiterId>, Option<TokenId>)>,
    by_team: BTreeMap<TokenId, u64>,
}

impl OpenRequests {
    /// A request is open, or has entered or left the queue.
    pub fn set(&mut self, number: CallNumber, place: Option<WaiterId>, team: Option<TokenId>) {
        match self.by_number.entry(number) {
            Entry::Occupied(mut known) => known.get_mut().0 = place,
            Entry::Vacant(new) => {
                new.insert((place, team));
                if let Some(team) = team {
                    *self.by_team.entry(team).or_default() += 1;
                }
            }
        }
    }

    /// A request gets its reply, or nobody waits for that any more. Returns its id in the queue, if it is in it.
    pub fn remove(&mut self, number: CallNumber) -> Option<WaiterId> {
        let (place, team) = self.by_number.remove(&number)?;
        if let Some(Entry::Occupied(mut count)) = team.map(|team| self.by_team.entry(team)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        place
    }

    pub fn contains(&self, number: CallNumber) -> bool {
        self.by_number.contains_key(&number)
    }

    /// How many a team has.
    pub fn count(&self, team: TokenId) -> u64 {
        self.by_team.get(&team).copied().unwrap_or_default()
    }
}
