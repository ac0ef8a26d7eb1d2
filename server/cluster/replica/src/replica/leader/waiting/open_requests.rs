//! Tracks each permit request that may wait, from its arrival until it is answered or cancelled.
//!
//! A cancellation names only the number of its call, so the leader looks here for the request's id in the
//! waiting queue. The requests are also counted by team, because one team may fill only a part of the queue.

use std::collections::{BTreeMap, btree_map::Entry};

use tollgate_limiter::TokenId;
use tollgate_queue::WaiterId;

use crate::call::CallNumber;

/// The unanswered permit requests that may wait. Each has a team and, while it is in the waiting queue, a
/// waiter id.
#[derive(Default)]
pub struct OpenRequests {
    by_number: BTreeMap<CallNumber, OpenRequest>,
    count_by_team: BTreeMap<TokenId, u64>,
}

struct OpenRequest {
    waiter_id: Option<WaiterId>,
    team: Option<TokenId>,
}

impl OpenRequests {
    /// Records that a request is in the waiting queue. Starts tracking the request if it is new.
    pub fn track_in_queue(&mut self, number: CallNumber, waiter_id: WaiterId, team: Option<TokenId>) {
        self.track(number, Some(waiter_id), team);
    }

    /// Records that a request is outside the waiting queue, for example in a proposal. Starts tracking the
    /// request if it is new.
    pub fn track_outside_queue(&mut self, number: CallNumber, team: Option<TokenId>) {
        self.track(number, None, team);
    }

    fn track(&mut self, number: CallNumber, waiter_id: Option<WaiterId>, team: Option<TokenId>) {
        match self.by_number.entry(number) {
            Entry::Occupied(mut known) => known.get_mut().waiter_id = waiter_id,
            Entry::Vacant(new) => {
                new.insert(OpenRequest { waiter_id, team });
                if let Some(team) = team {
                    *self.count_by_team.entry(team).or_default() += 1;
                }
            }
        }
    }

    /// Stops tracking a request that was answered or cancelled. If the request is in the waiting queue,
    /// returns its id in that queue.
    pub fn remove(&mut self, number: CallNumber) -> Option<WaiterId> {
        let OpenRequest { waiter_id, team } = self.by_number.remove(&number)?;
        if let Some(team) = team
            && let Entry::Occupied(mut count) = self.count_by_team.entry(team)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        waiter_id
    }

    /// Returns the request's id in the waiting queue, and records that it has left that queue.
    pub fn take_waiter_id(&mut self, number: CallNumber) -> Option<WaiterId> {
        self.by_number.get_mut(&number)?.waiter_id.take()
    }

    pub fn contains(&self, number: CallNumber) -> bool {
        self.by_number.contains_key(&number)
    }

    /// Returns the number of unanswered requests of a team.
    pub fn count(&self, team: TokenId) -> u64 {
        self.count_by_team.get(&team).copied().unwrap_or(0)
    }
}
