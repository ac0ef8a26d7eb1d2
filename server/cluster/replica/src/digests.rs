//! Compares digests of the state with the leader's: a replica whose state has diverged stops before it grants
//! anything.

use std::collections::VecDeque;

use super::{fatal::Fatal, members::NodeId};

/// The number of recent digests that are kept. A digest from the leader for an older entry is not compared.
const DIGESTS_MAX: usize = 8_192;

/// Checksums (digests) of the state, kept to detect that this node differs from the leader.
///
/// Holds this node's digests after its most recent log entries. If the leader sent a digest for an entry that
/// this node has not applied yet, holds that digest too.
#[derive(Debug, Default)]
pub struct Digests {
    // The digests at consecutive entries, ending at index `last_index`.
    ring: VecDeque<u64>,
    last_index: u64,
    expected: Option<Expected>,
}

/// The digest that the leader reported for its state after the log entry at `index`.
#[derive(Clone, Copy, Debug)]
struct Expected {
    leader: NodeId,
    index: u64,
    digest: u64,
}

impl Digests {
    /// Discards all digests and starts again at `index`. Called at startup and when a snapshot is installed.
    pub fn restart(&mut self, index: u64, digest: u64) -> Result<(), Fatal> {
        self.ring.clear();
        self.record(index, digest)
    }

    /// Records the digest after applying the log entry at `index`. Indexes must be consecutive.
    pub fn record(&mut self, index: u64, digest: u64) -> Result<(), Fatal> {
        self.ring.push_back(digest);
        self.last_index = index;
        if self.ring.len() > DIGESTS_MAX {
            self.ring.pop_front();
        }
        match self.expected.take_if(|expected| expected.index <= index) {
            Some(expected) => self.compare(expected),
            None => Ok(()),
        }
    }

    /// Compares the leader's digest at `index` with this node's, either now or once this node has applied
    /// that entry.
    pub fn expect(&mut self, leader: NodeId, index: u64, digest: u64) -> Result<(), Fatal> {
        let expected = Expected { leader, index, digest };
        if index > self.last_index {
            self.expected = Some(expected);
            return Ok(());
        }
        self.compare(expected)
    }

    /// Returns the index of the last applied log entry and the digest at that entry.
    pub fn last(&self) -> (u64, u64) {
        // The ring is empty only before the first `restart`. Peers ignore the digest at index 0.
        (self.last_index, self.ring.back().copied().unwrap_or_default())
    }

    /// Fails if this node had a different digest at the same log index. Succeeds if that digest is too old to
    /// be in the ring.
    fn compare(&self, expected: Expected) -> Result<(), Fatal> {
        let Expected { leader, index, digest: theirs } = expected;
        let entries_ago = usize::try_from(self.last_index - index).unwrap_or(usize::MAX);
        match self.ring.iter().rev().nth(entries_ago) {
            Some(&ours) if ours != theirs => Err(Fatal::Diverged { leader, index, ours, theirs }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_mismatch_is_detected_whichever_node_is_ahead() {
        let leader = 1;
        let [digest_at_10, digest_at_11, digest_at_12, digest_at_13] = [1, 2, 3, 4];
        let wrong = 77;
        let mut digests = Digests::default();
        digests.restart(10, digest_at_10).unwrap();
        digests.record(11, digest_at_11).unwrap();

        // This node is ahead of the leader's report.
        assert!(digests.expect(leader, 10, digest_at_10).is_ok());
        assert!(digests.expect(leader, 9, wrong).is_ok(), "entry 9 is too old to be compared");
        assert!(matches!(digests.expect(leader, 10, wrong), Err(Fatal::Diverged { index: 10, ours: 1, .. })));

        // The leader is ahead.
        assert!(
            digests.expect(leader, 12, wrong).is_ok(),
            "entry 12 cannot be compared before it is applied"
        );
        assert!(matches!(digests.record(12, digest_at_12), Err(Fatal::Diverged { index: 12, ours: 3, .. })));
        assert!(digests.record(13, digest_at_13).is_ok());
    }
}
