//! Keeps a late copy of a request from leaving a permit behind.
//!
//! A client that gets no answer sends its next attempt to another node. The earlier attempt may still arrive,
//! as when a frozen node wakes up. If the permit has ended by then, its request id is free, and the copy gets
//! a new permit. The copy's node gives that permit back only if it notices that the client has gone.
//!
//! A copy looks like a job that runs again under the same id. So the leader answers in a way that is right
//! for both: it gives the permit back, and fails the attempt as retryable. Only a client that still listens
//! asks again. This happens at most once for each number that the id's attempts have skipped, and never more
//! than twice. Nodes derive the numbers from `waited_for` if the client states none, so gaps can be large.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    hash::{DefaultHasher, Hash, Hasher},
};

use tollgate_limiter::{Nanos, RequestId};

/// How long a copy is expected. The limiter remembers a request id for as long.
const EXPECTED_FOR: Nanos = Nanos::from_secs(10 * 60);

/// The most request ids that are tracked. The oldest is dropped first.
const IDS_MAX: usize = 10_000;

/// The most copies that are expected for one id. It bounds the retries that a new use of the id needs.
const COPIES_MAX: u32 = 2;

/// The request ids whose permit went to a retry.
#[derive(Default)]
pub struct LateAttempts {
    /// By the hash of the id. A collision costs a client one retry.
    by_hash: BTreeMap<u64, Attempts>,
    /// The hashes with the times at which they expire, oldest first.
    expiries: VecDeque<(Nanos, u64)>,
}

struct Attempts {
    /// The highest attempt that has received a permit.
    latest: u32,
    /// How many earlier attempts may still arrive.
    abandoned: u32,
}

impl LateAttempts {
    /// Records that this attempt was granted a permit. Returns whether it may be a late copy.
    pub fn record_grant(&mut self, id: &RequestId, attempt: u32, now: Nanos) -> bool {
        if attempt <= 1 && self.by_hash.is_empty() {
            return false;
        }
        self.drop_oldest(now);
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        let attempts = match self.by_hash.entry(hasher.finish()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(_) if attempt <= 1 => return false,
            Entry::Vacant(new) => {
                self.expiries.push_back((now + EXPECTED_FOR, *new.key()));
                new.insert(Attempts { latest: 1, abandoned: 0 })
            }
        };

        // A node that repeats an attempt raises its number, so a copy can have the latest number too.
        if attempt > attempts.latest {
            attempts.abandoned = attempts.abandoned.saturating_add(attempt - attempts.latest).min(COPIES_MAX);
            attempts.latest = attempt;
            return false;
        }
        let is_expected = attempts.abandoned > 0;
        attempts.abandoned = attempts.abandoned.saturating_sub(1);
        is_expected
    }

    fn drop_oldest(&mut self, now: Nanos) {
        while let Some(&(expires_at, hash)) = self.expiries.front()
            && (expires_at <= now || self.expiries.len() > IDS_MAX)
        {
            self.expiries.pop_front();
            self.by_hash.remove(&hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of these attempts of one id are taken for late copies.
    fn suspected(attempts: &[u32]) -> Vec<bool> {
        let mut late = LateAttempts::default();
        let id = RequestId::new("job").unwrap();
        attempts.iter().map(|attempt| late.record_grant(&id, *attempt, Nanos::ZERO)).collect()
    }

    #[test]
    fn one_copy_is_expected_for_each_abandoned_attempt() {
        assert_eq!(suspected(&[0, 1, 1]), [false, false, false]);
        assert_eq!(suspected(&[2, 1, 2, 1]), [false, true, false, false]);
        assert_eq!(suspected(&[2, 2, 1]), [false, true, false]);
        assert_eq!(suspected(&[30, 1, 2, 3, 1]), [false, true, true, false, false]);
    }

    #[test]
    fn old_request_ids_are_dropped() {
        let mut late = LateAttempts::default();
        let id = |number: usize| RequestId::new(&number.to_string()).unwrap();
        for number in 0..=IDS_MAX {
            late.record_grant(&id(number), 2, Nanos::ZERO);
        }
        assert!(!late.record_grant(&id(0), 1, Nanos::ZERO));
        assert!(late.record_grant(&id(1), 1, Nanos::ZERO));
        assert!(!late.record_grant(&id(2), 1, EXPECTED_FOR));
        assert!(late.by_hash.is_empty());
    }
}
