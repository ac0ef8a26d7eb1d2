//! Finds endpoints whose `Retry-After` applies only to the refused call, for example because that call's
//! record is locked.
//!
//! For example, a call is refused with `Retry-After: 30`, and 2 s later another call to the same endpoint
//! succeeds. The wait cannot have been meant for the whole endpoint. This *finding* becomes a
//! `Restriction::OwnWaits`, under which each refused call waits alone.
//!
//! Other calls can reach the vendor during a wait if the refused attempt was a retry. Only a `Retry-After` in
//! response to a call's first attempt delays the whole endpoint.

use std::collections::BTreeMap;

use tollgate_limiter::{CallScope, ClusterTime, Nanos, Restriction};

use crate::{
    GROUPS_MAX, RestrictionChange,
    attempts::{Attempt, FailedAttempt},
};

/// Vendors round their waits up to whole seconds.
const ROUNDING: Nanos = Nanos::from_secs(1);

/// The state of this rule for one resource.
#[derive(Debug, Default)]
pub struct OwnWaits {
    /// The latest wait of each endpoint that is being watched for a successful call.
    watched: BTreeMap<CallScope, WatchedWait>,
    /// The endpoints whose waits delay only the refused call, each with the time at which that finding
    /// expires.
    findings: BTreeMap<CallScope, ClusterTime>,
}

/// The early part of a `Retry-After`, in which a success shows that the rest of the endpoint is available.
#[derive(Debug)]
struct WatchedWait {
    refused_at: ClusterTime,
    until: ClusterTime,
    /// How long `Restriction::OwnWaits` stays in force after such a success. This reuses the resource's
    /// `pace_recovery`, the time after which a reduced rate is tested again.
    finding_lasts: Nanos,
}

impl OwnWaits {
    /// Takes over a finding from an earlier leader.
    pub fn adopt(&mut self, endpoint: CallScope, until: ClusterTime) {
        self.findings.insert(endpoint, until);
    }

    pub fn expire(&mut self, now: ClusterTime) {
        self.watched.retain(|_, wait| now < wait.until);
        self.findings.retain(|_, until| now < *until);
    }

    /// The wait that the vendor has stated, unless the endpoint's waits are known to apply only to the
    /// refused call.
    pub fn shared_wait(&self, failed: &FailedAttempt) -> Option<Nanos> {
        if self.findings.contains_key(&failed.endpoint) { None } else { failed.failure.wait }
    }

    /// Starts to watch the wait that the vendor has stated for a failed attempt.
    pub fn on_failure(&mut self, failed: &FailedAttempt) {
        let Some(wait) = failed.failure.wait else { return };
        // Watch only the first half of the wait. A later success proves nothing, because the node has added
        // jitter to the wait and the vendor may have overstated it.
        let until = failed.now + Nanos(wait.0 / 2).saturating_sub(ROUNDING);
        let has_room_for_endpoint = self.watched.len() + self.findings.len() < GROUPS_MAX;
        if has_room_for_endpoint {
            let wait = WatchedWait {
                refused_at: failed.now,
                until,
                finding_lasts: failed.failure.feedback.pace_recovery,
            };
            self.watched.insert(failed.endpoint.clone(), wait);
        }
    }

    /// If the vendor has served this attempt during a wait of its endpoint, records that the endpoint's waits
    /// concern single calls.
    pub fn on_success(&mut self, served: &Attempt, now: ClusterTime, changes: &mut Vec<RestrictionChange>) {
        for (endpoint, wait) in &mut self.watched {
            // Require a grant strictly after the refusal. A call that was granted in the same log entry may
            // have overtaken the refused call on the way to the vendor.
            if served.is_in(endpoint) && served.granted_at > wait.refused_at {
                // Stop watching: the next `expire` removes the wait.
                wait.until = now;
                let until = now + wait.finding_lasts;
                self.findings.insert(endpoint.clone(), until);
                changes.push(RestrictionChange {
                    calls: endpoint.clone(),
                    restriction: Restriction::OwnWaits,
                    until,
                });
            }
        }
    }
}
