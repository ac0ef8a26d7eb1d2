//! A semaphore that shares a number of places fairly among access tokens, such as the places in the leader's
//! queue of calls.
//!
//! A token gets another place only while it holds fewer places than are free. So a single token can hold half
//! of the places, each of two tokens a third, and a new token finds a free place however many calls the
//! others make (Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches",
//! 1998).

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tollgate_model::TokenId;

/// A semaphore with a fixed number of places, which no single token can exhaust.
#[derive(Debug)]
pub struct FairSemaphore {
    count: usize,
    taken: Mutex<Occupancy>,
}

#[derive(Debug, Default)]
struct Occupancy {
    all: usize,
    by_token: BTreeMap<TokenId, usize>,
}

/// A place in a [`FairSemaphore`]. Dropping it frees the place.
#[derive(Debug)]
pub struct FairPlace {
    semaphore: Arc<FairSemaphore>,
    token: TokenId,
}

impl FairSemaphore {
    /// Creates a semaphore with `count` free places.
    pub fn new(count: usize) -> Arc<FairSemaphore> {
        Arc::new(FairSemaphore { count, taken: Mutex::default() })
    }

    /// Acquires one place in the semaphore for `token`. For fairness, returns `None` unless the token holds
    /// fewer places than are still free.
    pub fn take(self: &Arc<FairSemaphore>, token: TokenId) -> Option<FairPlace> {
        let mut taken = self.taken.lock();
        let free = self.count - taken.all;
        let held_by_token = taken.by_token.get(&token).copied().unwrap_or(0);
        if held_by_token >= free {
            return None;
        }
        taken.by_token.insert(token, held_by_token + 1);
        taken.all += 1;
        Some(FairPlace { semaphore: self.clone(), token })
    }

    /// Acquires one place in the semaphore for each call in a batch, given the calls' tokens.
    ///
    /// Each token gets places for all of its calls or for none, because a partly rejected batch costs the
    /// node as much work as an accepted batch.
    pub fn take_all(
        self: &Arc<FairSemaphore>,
        calls: impl Iterator<Item = TokenId>,
    ) -> BTreeMap<TokenId, Vec<FairPlace>> {
        let mut counts: BTreeMap<TokenId, usize> = BTreeMap::new();
        for token in calls {
            *counts.entry(token).or_default() += 1;
        }

        let mut places_by_token = BTreeMap::new();
        for (token, count) in counts {
            // If one place is refused, the places taken so far are dropped, and the token gets none.
            let places: Option<Vec<_>> = (0..count).map(|_| self.take(token)).collect();
            places_by_token.insert(token, places.unwrap_or_default());
        }
        places_by_token
    }
}

impl Drop for FairPlace {
    fn drop(&mut self) {
        let mut taken = self.semaphore.taken.lock();
        taken.all -= 1;
        if let Some(held_by_token) = taken.by_token.get_mut(&self.token) {
            *held_by_token -= 1;
            if *held_by_token == 0 {
                taken.by_token.remove(&self.token);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_access_token_can_take_only_half_of_the_free_semaphore_permits() {
        let semaphore = FairSemaphore::new(120);
        let flood = |token| std::iter::from_fn(|| semaphore.take(token)).collect::<Vec<_>>();
        let [first, second, third] = [1, 2, 3].map(|token| flood(TokenId(token)));
        // Each token gets half of what the earlier tokens have left.
        assert_eq!((first.len(), second.len(), third.len()), (60, 30, 15));
        assert!(semaphore.take(TokenId(1)).is_none());
        assert!(semaphore.take(TokenId(4)).is_some());
        drop((first, second, third));
        assert_eq!(semaphore.taken.lock().by_token.len(), 0, "a token without places is forgotten");
        assert_eq!(flood(TokenId(2)).len(), 60);
    }
}
