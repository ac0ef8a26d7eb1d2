//! Counts the events that runs reach ("sometimes" assertions).
//!
//! A checker proves nothing if the workload never exercises it, so a long run fails if a required event never
//! occurs.

use std::{collections::BTreeMap, fmt};

/// Event counts, over any number of runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<&'static str, u64>,
}

/// Everything that a long run must reach. Search for a name to find the code that counts it.
pub const REQUIRED: &[&str] = &[
    // Faults that took effect.
    "crash of a leader",
    "crash of a follower",
    "crash of all nodes",
    "crash lost unsynced writes",
    "crash while a snapshot was being installed",
    "crash lost a snapshot that was being written",
    "freeze",
    "isolation",
    "inbound messages blocked",
    "outbound messages blocked",
    "storm",
    "message lost",
    "message repeated",
    "message cut off",
    "slow disk",
    "failed sync",
    "low disk",
    "wiped disk",
    "wiped node refused by its peers",
    "most disks wiped",
    "stale disk returned",
    "two stale disks at once",
    "stale node stopped",
    "newcomer met a node that runs alone",
    "node that ran alone grants nothing",
    "founder wiped before the first election",
    "learner wiped before its swap",
    "crash between deciding on an id and writing it",
    "corrupt disk",
    "lost log",
    "wall clock jumped",
    "clock drifted",
    "resource redefined",
    "resource recreated",
    "resource paused",
    "key withdrawn",
    "dispatch tolerance lowered",
    "worker fell silent",
    "worker was busy",
    "worker died",
    "worker shut down",
    // Cluster events.
    "election won",
    "election interrupted",
    "snapshot taken",
    "snapshot installed",
    "node restarted from a snapshot",
    "leadership transferred",
    "leader with a slow disk handed over",
    "cluster founded by nodes without ids",
    "founder came after the first election",
    "wiped node replaced at its address",
    "member added",
    "nonexistent member added",
    "member removed",
    "removal refused that would cost the quorum",
    "membership change committed while a link is cut",
    "removed node ended",
    "graceful stop",
    "upgraded while it ran",
    "converged after healing",
    "leader replaced after healing",
    // Client events. A zombie is a permit that is used after its lease, and a herd is a burst of simultaneous
    // requests.
    "granted",
    "denied",
    "replayed",
    "renewed",
    "released",
    "lease expired at its holder",
    "zombie renewed",
    "zombie refused",
    "released twice",
    "request id reused with another body",
    "reused request id refused",
    "retry after an unknown outcome",
    "cancelled before the answer",
    "undelivered grant given back",
    "grant kept for its retry",
    "holder crashed",
    "herd",
    "settled above cost",
    "refunded as not sent",
    "released as failed",
    "granted after it had waited",
    "wait timed out in the queue",
    "waiter left before its grant",
    "definite failure",
    "unknown outcome",
    "granted by an alternative",
    "vendor served a call",
    "vendor's answer to a call that the node does not know",
    "vendor refused a call",
    "vendor refused a call below its limit",
    "vendor refused a retry below its limit",
    "vendor refused an operation or endpoint",
    "vendor rejected a key",
    "call had the usual latency",
    "call had a latency spike",
    "call named its endpoint",
    "call retried under its call id",
    "released as unanswered",
    "retry denied while two tries hold slots",
    // Templates.
    "template updated",
    "template paused",
    "template resumed",
    "template created inside another",
    "template deleted inside another",
    "template deleted with its instances",
    "override added",
    "override removed",
    "instance created",
    "instance created by concurrent requests",
    "instance created again",
    "instance created again under another leader",
    "instance refused in the log by a full template",
    "instance granted",
    "instance granted as an alternative",
    "instance removed while a request waited",
    "idle instance removed",
    "snapshot taken during a change of a template",
    "snapshot installed during a change of a template",
    "node restarted during a change of a template",
    "election won during a change of a template",
    // Cases that checkers examined. S1 or L3 names a safety or liveness guarantee, which `check/mod.rs`
    // lists.
    "S1 debits in cluster time",
    "S1 remaining amounts of buckets",
    "S1 grants in real time",
    "S1 denials by checked buckets",
    "S1 denials by checked windows",
    "S2 slots in the log",
    "S3 generations compared",
    "S2 slots of limits with budgets",
    "S2 slots held according to clients",
    "S4 acknowledgements",
    "S4 permits in the final state",
    "S5 replays in the log",
    "S5 ids with another body in the log",
    "S5 tries of one id",
    "S6 operations on ended permits",
    "S6 renewals after a release",
    "S6 operations after the slot was reassigned",
    "S11 requests by tokens",
    "S11 requests outside the token's scope",
    "S11 operations on permits outside the token's scope",
    "S7 operations in the log",
    "S7 linearizable histories",
    "S7 requests for unknown resources",
    "S8 applied entries",
    "S8 leaders",
    "S8 instances compared",
    "S8 states from snapshots and at the end",
    "S9 requests that failed",
    "S9 renewals and admin commands that failed",
    "S9 retries that were denied",
    "S10 requests that arrived",
    "S10 requests that left",
    "S12 stamps",
    "S12 proposals",
    "S1 calls at vendors",
    "S1 calls that may open a window",
    "S13 rejected keys",
    "S13 figures of windows",
    "S13 figures of shared accounts",
    "S13 answers read by nodes",
    "S13 reports after the release",
    "S14 calls of silent workers",
    "S2 calls that outlast their worker",
    "L9 permits of distant workers",
    "L9 permits beside a distant consumer",
    "L8 grants to sessions",
    "L8 calls of sessions",
    "S13 pauses",
    "S13 pauses that widen to the key",
    "S13 probes by first tries",
    "S13 probes by retries",
    "S13 reduced rates",
    "S13 grants at a reduced rate",
    "S13 reduced slots",
    "S13 grants with reduced slots",
    "S13 restrictions lifted",
    "S13 restrictions ended by an operator",
    "S13 restrictions that landed too late",
    "S13 restrictions taken over by a new leader",
    "S13 stated waits of first tries",
    "S13 requests held by restrictions or waits",
    "L4 requests for two busy limits",
    "L3 waits after healing",
    "L3 waits across a handover",
    "L5 nodes after healing",
    "L5 nodes 10 s after healing",
    "L6 denials after healing",
];

impl Coverage {
    /// Counts one occurrence of a required event.
    pub fn hit(&mut self, event: &'static str) {
        debug_assert!(REQUIRED.contains(&event), "`{event}` is not a required event");
        self.add(event, 1);
    }

    /// Counts occurrences of an event, which need not be in [`REQUIRED`].
    pub fn add(&mut self, event: &'static str, count: u64) {
        *self.counts.entry(event).or_default() += count;
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Coverage) {
        for (event, count) in &other.counts {
            *self.counts.entry(event).or_default() += count;
        }
    }

    /// How often the event occurred.
    pub fn count(&self, event: &str) -> u64 {
        self.counts.get(event).copied().unwrap_or_default()
    }

    /// The required events that never occurred.
    pub fn missing(&self) -> Vec<&'static str> {
        REQUIRED.iter().copied().filter(|event| self.count(event) == 0).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others = self.counts.keys().filter(|event| !REQUIRED.contains(event));
        REQUIRED.iter().chain(others).try_for_each(|event| writeln!(f, "{:>12}  {event}", self.count(event)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_events_with_a_count_of_zero_are_reported_as_missing() {
        let mut coverage = Coverage::default();
        coverage.hit("granted");
        coverage.add("L3 waits after healing", 0);
        let mut all = Coverage::default();
        all.merge(&coverage);
        all.merge(&coverage);
        assert_eq!(all.count("granted"), 2);
        assert_eq!(all.missing().len(), REQUIRED.len() - 1);
    }
}
