//! Bounds how old a peer's message is, by echoed timestamps.
//!
//! A reading of a peer's wall clock is only useful if its age is known, because a cut link or a suspended
//! process can delay a message for a long time. So each process sends a timestamp from its own boot clock,
//! and echoes the last timestamp that it received from the peer. A message that echoes one of this process's
//! timestamps was sent after that time. This is the bound that NTP uses (RFC 5905), without its assumption of
//! symmetric delays.

use std::collections::BTreeMap;

use super::members::NodeId;
use tollgate_limiter::Nanos;

/// A reading of the boot clock of one process. It means nothing to other processes, which only send it back
/// to show that their message is newer than the reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockEcho {
    /// Identifies the process, because the boot clock restarts with each process.
    pub process: u64,
    /// The reading of that process's boot clock.
    pub boot: Nanos,
}

/// The latest timestamp that this process received from each peer.
#[derive(Clone, Debug)]
pub struct Echoes {
    process: u64,
    received: BTreeMap<NodeId, ClockEcho>,
}

impl Echoes {
    /// Creates the state of a process that has just started. `process` must be a number that no earlier
    /// process has used.
    pub fn new(process: u64) -> Echoes {
        Echoes { process, received: BTreeMap::new() }
    }

    /// The number that distinguishes this process from earlier runs of the node.
    pub fn process(&self) -> u64 {
        self.process
    }

    /// Wraps a reading of this process's boot clock as a timestamp, which is sent to all peers for them to
    /// echo.
    pub fn timestamp(&self, boot: Nanos) -> ClockEcho {
        ClockEcho { process: self.process, boot }
    }

    /// Returns the latest timestamp received from `peer`, to be sent back to it so that it can bound the age
    /// of this node's message.
    pub fn latest_from(&self, peer: NodeId) -> Option<ClockEcho> {
        self.received.get(&peer).copied()
    }

    /// Handles the two timestamps in a peer's message, and returns the earliest local time at which the
    /// message can have been sent, if known.
    ///
    /// `sent` is the peer's own timestamp, which is stored to be echoed later. `echoed` is a timestamp of
    /// this node that the peer sends back.
    pub fn receive(
        &mut self,
        peer: NodeId,
        sent: Option<ClockEcho>,
        echoed: Option<ClockEcho>,
    ) -> Option<Nanos> {
        if let Some(sent) = sent {
            self.received.insert(peer, sent);
        }
        echoed.filter(|timestamp| timestamp.process == self.process).map(|timestamp| timestamp.boot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_echoed_timestamp_gives_a_lower_bound_on_when_a_message_was_sent() {
        let mut one = Echoes::new(1);
        let mut two = Echoes::new(2);
        // Node 1 sends at second 5 of its clock. It has nothing to echo yet, so the age of its message is
        // unknown.
        let first = one.timestamp(Nanos::from_secs(5));
        assert_eq!(two.receive(1, Some(first), one.latest_from(2)), None);
        // The response echoes that timestamp, so node 2 sent it after second 5, whatever its own clock reads.
        let second = two.timestamp(Nanos::from_secs(70));
        assert_eq!(one.receive(2, Some(second), two.latest_from(1)), Some(Nanos::from_secs(5)));
    }

    #[test]
    fn an_echoed_timestamp_from_before_a_restart_is_ignored() {
        let mut two = Echoes::new(2);
        two.receive(1, Some(Echoes::new(1).timestamp(Nanos::from_secs(5))), None);
        let mut restarted = Echoes::new(3);
        assert_eq!(restarted.receive(2, None, two.latest_from(1)), None);
    }
}
