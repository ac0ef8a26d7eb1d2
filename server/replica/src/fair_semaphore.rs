//! Places that the bearers of different tokens share, such as those in the leader's queue of calls.
//!
//! A caller takes a further place only while it has fewer than are free. So one alone can have half of them, each of two a third, and
//! the next caller finds room, however many calls the others make (Choudhury and Hahne, "Dynamic Queue Length Thresholds for
//! Shared-Memory Packet Switches", 1998).

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tollgate_limiter::TokenId;

/// A number of places.
#[derive(Debug)]
pub struct FairSemaphore {
    count: usize,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    all: usize,
    by_token: BTreeMap<TokenId, usize>,
}

/// One of them; free again when this is dropped.
#[derive(Debug)]
pub struct FairPlace {
    places: Arc<FairSemaphore>,
    token: TokenId,
}

impl FairSemaphore {
    /// So many, all of them free.
    pub fn new(count: usize) -> Arc<FairSemaphore> {
        Arc::new(FairSemaphore { count, taken: Mutex::default() })
    }

    /// Takes one for the bearer of a token; none if they have as many as are free.
    pub fn take(self: &Arc<FairSemaphore>, token: TokenId) -> Option<FairPlace> {
        let mut taken = self.taken.lock();
        let free = self.count - taken.all;
        let own = taken.by_token.get(&token).copied().unwrap_or_default();
        if own >= free {
            return None;
        }
        taken.by_token.insert(token, own + 1);
        taken.all += 1;
        Some(FairPlace { places: self.clone(), token })
    }

    /// Takes one place for each of these calls, which are identified by their callers' tokens. A caller that cannot get a place for
    /// each of its calls gets none: a batch of which a part is refused costs as much as one that is granted.
    pub fn take_all(
        self: &Arc<FairSemaphore>,
        calls: impl Iterator<Item = TokenId>,
    ) -> BTreeMap<TokenId, Vec<FairPlace>> {
        let mut counts: BTreeMap<TokenId, usize> = BTreeMap::new();
        calls.for_each(|token| *counts.entry(token).or_default() += 1);
        let places = |token, count| (0..count).map(|_| self.take(token)).collect::<Option<_>>();
        counts.into_iter().map(|(token, count)| (token, places(token, count).unwrap_or_default())).collect()
    }
}

impl Drop for FairPlace {
    fn drop(&mut self) {
        let mut taken = self.places.taken.lock();
        taken.all -= 1;
        if let Some(own) = taken.by_token.get_mut(&self.token) {
            *own -= 1;
            if *own == 0 {
                taken.by_token.remove(&self.token);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_floods_leaves_room_for_who_comes_next() {
        let places = FairSemaphore::new(120);
        let flood = |token| std::iter::from_fn(|| places.take(token)).collect::<Vec<_>>();
        let [first, second, third] = [1, 2, 3].map(|token| flood(TokenId(token)));
        assert_eq!((first.len(), second.len(), third.len()), (60, 30, 15));
        assert!(places.take(TokenId(1)).is_none() && places.take(TokenId(4)).is_some());
        drop((first, second, third));
        assert_eq!(places.taken.lock().by_token.len(), 0, "who has none is forgotten");
        assert_eq!(flood(TokenId(2)).len(), 60);
    }
}
